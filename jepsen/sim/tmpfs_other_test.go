//go:build !linux

package sim

func tmpfs() string { return "" }
