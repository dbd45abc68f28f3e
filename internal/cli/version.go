package cli

// version is the kvonce version. The packages and SDKs repeat it in their own files;
// TestVersionIsTheSameEverywhere lists those files, except Java's, which sdk/conformance checks.
const version = "0.9.0"

// Version returns the version of kvnode and kvclient. The value does not depend on how the programs
// were built.
func Version() string { return version }
