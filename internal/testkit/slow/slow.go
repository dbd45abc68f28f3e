// Package slow gates tests that are too slow to run after every change: repeated cluster crashes,
// builds of earlier releases, and most cases of large randomized tests.
package slow

import (
	"os"
	"testing"
)

// Variable is the environment variable that enables slow tests.
const Variable = "KVONCE_SLOW_TESTS"

// Test marks a test as slow. It skips the test unless slow tests are enabled.
func Test(t testing.TB) {
	t.Helper()
	if os.Getenv(Variable) == "" {
		t.Skip("slow: it runs when " + Variable + " is set")
	}
}

// Cases returns how many of its n random cases a test should run: all if slow tests are enabled,
// and 10% otherwise.
func Cases(n int) int {
	if os.Getenv(Variable) == "" {
		return n / 10
	}
	return n
}
