//go:build !unix

package writable

// mayCreateIn always succeeds, because access(2) is not available. The first write reports a
// missing permission.
func mayCreateIn(string) error { return nil }
