//go:build !linux

package main

// superviseIfPID1 does nothing on this platform. It is needed only in Linux containers.
func superviseIfPID1() {}
