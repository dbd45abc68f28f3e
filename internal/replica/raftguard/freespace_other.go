//go:build !linux && !darwin

package raftguard

import "math"

// freeSpace reports unlimited space, because free space cannot be measured on this platform.
func freeSpace(string) (uint64, error) { return math.MaxUint64, nil }
