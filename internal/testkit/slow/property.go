package slow

import (
	"flag"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

// quickDivisor is the factor by which a quick run reduces the number of random cases.
const quickDivisor = 10

// Property makes each rapid.Check of a test run a tenth of its cases, unless slow tests are enabled
// or -rapid.checks is given. The number is global in rapid, so the test must not be parallel,
// although its subtests may be.
func Property(t *testing.T) {
	t.Helper()
	t.Setenv("KVONCE_PROPERTY_TEST", t.Name()) // panics in a parallel test
	checks := flag.Lookup("rapid.checks")
	require.NotNil(t, checks, "the test does not use rapid")
	if checks.Value.String() != checks.DefValue || Enabled(t) {
		return
	}
	n, err := strconv.Atoi(checks.DefValue)
	require.NoError(t, err)
	require.NoError(t, checks.Value.Set(strconv.Itoa(max(1, n/quickDivisor))))
	t.Cleanup(func() { require.NoError(t, checks.Value.Set(checks.DefValue)) })
}

// Cover calls check, which runs one rapid.Check, for the given number of rounds, and then requires
// that unseen returns no situation that the random cases should have reached. A quick run stops as
// soon as they have reached all. It may try as many cases as a full run, so it is no more likely to
// miss one.
func Cover(t *testing.T, rounds int, unseen func() []string, check func()) {
	t.Helper()
	Property(t)
	full := Enabled(t)
	if !full {
		rounds *= quickDivisor
	}
	for round := 0; round < rounds && (full || len(unseen()) > 0); round++ {
		withSeedOfRound(t, round, check)
	}
	require.Empty(t, unseen(), "the random cases never reached these situations")
}

// withSeedOfRound calls check with a different seed in each round. If the seed is fixed, as in CI,
// every rapid.Check would otherwise try the same cases.
func withSeedOfRound(t *testing.T, round int, check func()) {
	value := flag.Lookup("rapid.seed").Value
	original := value.String()
	seed, err := strconv.ParseUint(original, 10, 64)
	require.NoError(t, err)
	if seed != 0 { // 0 selects a random seed
		require.NoError(t, value.Set(strconv.FormatUint(seed+uint64(round)<<32, 10)))
		defer func() { require.NoError(t, value.Set(original)) }()
	}
	check()
}
