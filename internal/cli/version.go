package cli

// version is the kvonce version. The packages and SDKs repeat it in their own files;
// TestVersionIsTheSameEverywhere lists most of those files, and sdk/conformance checks the rest.
const version = "0.12.0-dev"

// Version returns the version of kvnode and kvclient. The value does not depend on how the programs
// were built.
func Version() string { return version }
