// Package caughtby is parsed by caughtby_test.go, and never run.
package caughtby

import (
	"testing"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestSlow(t *testing.T) { slow.Test(t) }

func TestFullOnly(t *testing.T) { slow.FullOnly(t) }

func TestFullOnlyInHelper(t *testing.T) { t.Run("", skipUnlessFull) }

func skipUnlessFull(t *testing.T) {
	if !slow.Full() {
		t.SkipNow()
	}
}
