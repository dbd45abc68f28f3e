//go:build !faults

package faultpoint

import "time"

// DialMap returns a function that maps a node's advertised address to the address to dial. Without
// the "faults" build tag, the function returns its argument unchanged.
func DialMap() (func(string) string, error) {
	return func(address string) string { return address }, nil
}

// Clock returns the system clock.
func Clock() func() time.Time { return time.Now }

// Hit does nothing.
func Hit(Point) {}

// FreeSpace returns the measured free space of a data directory's file system unchanged.
func FreeSpace(measured uint64) uint64 { return measured }
