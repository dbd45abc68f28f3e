//go:build !unix

package mountpoint

func sameDevice(_, _ string) (bool, error) { return true, nil }
