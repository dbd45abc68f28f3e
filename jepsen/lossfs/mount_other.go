//go:build !linux && !windows

package lossfs

func attach(string) (int, error) { return -1, ErrNoFUSE }

func detach(string, bool) error { return ErrNoFUSE }

func disablePolling(string) error { return ErrNoFUSE }
