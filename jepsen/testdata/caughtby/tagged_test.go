//go:build unused

package caughtby

import "testing"

func TestBehindABuildTag(*testing.T) {}
