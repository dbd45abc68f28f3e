//go:build !unix

package writable

// mayCreateIn always succeeds, because access(2) is not available. If the permission is missing,
// the first write fails instead.
func mayCreateIn(string) error { return nil }
