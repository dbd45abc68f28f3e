package cli

// version is the product's version. The packages and SDKs repeat it in their own files, and
// TestVersionIsTheSameEverywhere lists those.
const version = "0.4.0-dev"

// Version returns the version of kvnode and kvclient, which does not depend on how they were built.
func Version() string { return version }
