//go:build !unix

package writable

// mayCreateIn cannot tell without access(2); the first write reports a missing permission.
func mayCreateIn(string) error { return nil }
