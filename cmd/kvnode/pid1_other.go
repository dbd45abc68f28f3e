//go:build !linux

package main

// superviseIfPID1 is needed only in Linux containers.
func superviseIfPID1() {}
