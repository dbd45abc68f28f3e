// Package slow gates tests that are too slow to run after every change: repeated cluster crashes,
// builds of earlier releases, and most cases of large randomized tests.
package slow

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	// Variable is the environment variable that enables slow tests.
	Variable = "KVONCE_SLOW_TESTS"
	// sample is the value of Variable with which CI repeats slow tests under the race detector,
	// after it has run them in full. See Sequential, Lengthy, Rounds and Cases.
	sample = "sample"
	// ListVariable is an environment variable that names a file. A run without slow tests appends
	// the directory and name of each skipped or shortened test to that file. CI then reruns only
	// those tests.
	ListVariable = "KVONCE_SLOW_LIST"
	// FullVariable is the environment variable that selects complete test matrices and full sizes.
	FullVariable = "KVONCE_FULL_TESTS"
	// ExtendedVariable is the environment variable with which ".ci/run --all" adds costly tests.
	ExtendedVariable = "KVONCE_EXTENDED_TESTS"
)

// Test marks a test as slow. It skips the test unless slow tests are enabled. It never skips a
// benchmark, which runs only on request.
func Test(t testing.TB) {
	t.Helper()
	if _, isBenchmark := t.(*testing.B); !isBenchmark && !Enabled(t) {
		t.Skip("slow: it runs when " + Variable + " is set")
	}
}

// Sequential is like Test, for a test that computes on one goroutine. A sample run skips it,
// because the race detector has nothing to find in it.
func Sequential(t testing.TB) {
	t.Helper()
	Test(t)
	if os.Getenv(Variable) == sample {
		t.Skip("sequential: it runs when " + Variable + " is 1")
	}
}

// Lengthy is like Test, for a test that mostly moves data or waits, and whose concurrency shorter
// tests share. A sample run skips it, unless the run is [Full].
func Lengthy(t testing.TB) {
	t.Helper()
	Test(t)
	if Brief() {
		t.Skip("lengthy: it runs when " + Variable + " is 1")
	}
}

// Brief reports whether this is a sample run that is not [Full].
func Brief() bool { return os.Getenv(Variable) == sample && !Full() }

// Rounds returns how many of its n identical rounds a slow test should run: all of them, or 10% but
// at least two in a sample run.
func Rounds(n int) int {
	if os.Getenv(Variable) == sample {
		return max(2, n/quickDivisor)
	}
	return n
}

// Full reports whether a test should run its complete matrix, as in the full run, instead of the
// selection that fits the time budget of CI.
func Full() bool { return os.Getenv(FullVariable) != "" }

// FullOnly is like Test, for a test that only repeats another one at a larger size or by another
// method. It skips the test unless the run is [Full].
func FullOnly(t testing.TB) {
	t.Helper()
	if !Full() {
		t.Skip("it runs when " + FullVariable + " is set")
	}
	Test(t)
}

// Extended marks a test that has its own extended step in CI. It skips the test unless
// ExtendedVariable is set.
func Extended(t testing.TB) {
	t.Helper()
	if os.Getenv(ExtendedVariable) == "" {
		t.Skip("it runs when " + ExtendedVariable + " is set")
	}
}

// Size returns the usual size of a test, or the full size if the run is [Full].
func Size[T any](usual, full T) T {
	if Full() {
		return full
	}
	return usual
}

// OldestAndNewest returns the first and the last of the releases, or all of them if the run is
// [Full]. It keeps the time of an ordinary run from growing with each release.
func OldestAndNewest(releases []string) []string {
	if Full() || len(releases) <= 2 {
		return releases
	}
	return []string{releases[0], releases[len(releases)-1]}
}

// Cases returns how many of its n random cases a test should run: 10% in a quick run or a sample
// run, and all of them otherwise.
func Cases(t testing.TB, n int) int {
	t.Helper()
	if !Enabled(t) || os.Getenv(Variable) == sample {
		return n / quickDivisor
	}
	return n
}

// Enabled reports whether a test should run in full. If it should not, Enabled adds the test to the
// file that is specified through ListVariable.
func Enabled(t testing.TB) bool {
	t.Helper()
	if os.Getenv(Variable) != "" {
		return true
	}
	if list := os.Getenv(ListVariable); list != "" {
		appendToList(t, list)
	}
	return false
}

// packageDir is read before any test can change the working directory.
var packageDir, errPackageDir = filepath.Abs(".")

func appendToList(t testing.TB, list string) {
	require.NoError(t, errPackageDir)
	f, err := os.OpenFile(list, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	require.NoError(t, err)
	name, _, _ := strings.Cut(t.Name(), "/")
	// Append the line in a single write, so that concurrent lines are not interleaved.
	_, err = fmt.Fprintln(f, name, packageDir)
	require.NoError(t, err)
	require.NoError(t, f.Close())
}
