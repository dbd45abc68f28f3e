package protection

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/state/access"
)

func withUser(t *testing.T, name string) *access.Rules {
	rules, why, _ := defaultPolicy.Rules.With(0, []access.Change{{Verb: access.SetUser, User: access.User{Name: name}}})
	require.Equal(t, access.None, why)
	return rules
}

func loadKeeper(t *testing.T, file string) *Keeper {
	k := NewKeeper(file)
	require.NoError(t, k.Load())
	return k
}

func TestNewestPolicySurvivesRestart(t *testing.T) {
	file := filepath.Join(t.TempDir(), "protection")
	require.NoError(t, loadKeeper(t, file).Note(Policy{Index: 1, Rules: &access.Rules{}}))
	require.NoFileExists(t, file, "with the default policy, the data directory must stay compatible with older versions")

	for _, p := range []Policy{
		{Index: 2, Time: 20, Rules: defaultPolicy.Rules, RequireTLS: true},
		{Index: 4, Time: 40, Rules: withUser(t, "anna"), RequireTLS: true},
		{Index: 6, Time: 60, Rules: withUser(t, "anna"), RequireTLS: true, ClosedMetrics: true},
		{Index: 8, Time: 80, Rules: defaultPolicy.Rules},
	} {
		require.NoError(t, loadKeeper(t, file).Note(p))
		k := loadKeeper(t, file)
		require.NoError(t, k.Note(Policy{Index: p.Index - 1, Rules: withUser(t, "gone")}), "an older policy, as during log replay")
		require.Equal(t, p.encode(), k.Policy().encode())

		same := p
		same.Index++
		require.NoError(t, k.Note(same))
		require.Equal(t, p.Index, loadKeeper(t, file).Policy().Index, "nothing is written without a change")
	}
}

func TestLoadDetectsCorruption(t *testing.T) {
	file := filepath.Join(t.TempDir(), "protection")
	whole := Policy{Index: 2, Rules: withUser(t, "anna"), RequireTLS: true}.encode()
	for i := range whole {
		flipped := slices.Clone(whole)
		flipped[i] ^= 1
		for _, corrupt := range [][]byte{whole[:i], flipped} {
			require.NoError(t, os.WriteFile(file, corrupt, 0o600))
			require.ErrorIs(t, NewKeeper(file).Load(), ErrCorrupt)
		}
	}
}

func TestPolicyAppliesWhileFailedWriteIsRetried(t *testing.T) {
	file := filepath.Join(t.TempDir(), "missing", "protection")
	k := NewKeeper(file)
	note := func(at uint64) error {
		return k.Note(Policy{Index: at, Time: at, Rules: defaultPolicy.Rules, RequireTLS: true})
	}
	require.Error(t, note(1))
	require.True(t, k.Policy().RequireTLS)
	require.NoError(t, note(2), "the write must not be retried for every log entry")
	require.NoError(t, os.Mkdir(filepath.Dir(file), 0o700))
	require.NoError(t, note(1+retryMs))
	require.True(t, loadKeeper(t, file).Policy().RequireTLS)
}
