package main

import (
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"filippo.io/age"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// withLevel4 lists the releases whose recordings have stopped messages, continuous backups and a
// complete set of saved flags.
var withLevel4 = released.Supporting(4)

// This test checks that the recorded data uses these features, because the other tests would also
// pass if it did not.
func TestRecordedSnapshotHasStopsCrashesAndClientsOfUsers(t *testing.T) {
	forEachVersion(t, withLevel4, func(t *testing.T, data string, s *recordedState) {
		state, _ := openSnapshot(t, data, s)
		key := func(message string) inbox.Key {
			return inbox.Key{ConsumerKey: inbox.ConsumerKey{Name: "shipping"}, Message: message}
		}
		stop, ok := state.Inbox().Stopped(key("held"))
		require.True(t, ok)
		require.Equal(t, "recalled", stop.Reason)

		crashed, ok := state.Inbox().Get(key("crashed"))
		require.True(t, ok)
		require.Equal(t, []uint64{1, 1}, []uint64{crashed.LostGrants, crashed.Crashes})

		user, _ := state.Registry().LargestUser()
		require.NotEmpty(t, user)
	})
}

// currentPrograms returns a node without a process, which can run the commands that need no cluster.
func currentPrograms(t *testing.T) *node {
	slow.Test(t)
	return &node{programs: released.Programs{Node: clustertest.Build(t)},
		env: append(slices.DeleteFunc(os.Environ(), isKvonceEnv), "KVNODE_OUTPUT=json")}
}

func forEachContinuousBackup(t *testing.T, f func(t *testing.T, data, name string, s *recordedState)) {
	forEachVersion(t, slow.OldestAndNewest(withLevel4), func(t *testing.T, data string, s *recordedState) {
		for _, name := range []string{plainBackup, encryptedBackup} {
			t.Run(name, func(t *testing.T) { f(t, data, name, s) })
		}
	})
}

// The output has the digest of the latest point, so a replay must yield the release's exact state.
func TestContinuousBackupFromEarlierReleaseCanBeVerified(t *testing.T) {
	n := currentPrograms(t)
	forEachContinuousBackup(t, func(t *testing.T, data, name string, s *recordedState) {
		b := s.Continuous[name]
		require.Contains(t, b.Verified, `"digest"`)
		requireSameResponses(t, n, []exchange{
			{listBackup(data, name), result{Text: b.Listed}},
			{verifyBackup(data, name), result{Text: b.Verified}},
		})
		withoutKey, err := n.do(within(t), step{Request: "kvnode backup verify " + filepath.Join(data, name)})
		require.NoError(t, err)
		require.Equal(t, name == encryptedBackup, withoutKey.Code != 0, withoutKey.Text)
	})
}

func TestContinuousBackupFromEarlierReleaseCanBeRestored(t *testing.T) {
	slow.Test(t)
	forEachContinuousBackup(t, func(t *testing.T, data, name string, s *recordedState) {
		n := startCurrent(t, restore(t, backupArguments(data, name)...))
		n.tokens = s.Tokens
		// Only the log has this key. It is read first, because a retry would create it.
		shipped, err := n.do(within(t), step{Request: "GET /v1/kv/" + shippedKey})
		require.NoError(t, err)
		require.Equal(t, result{http.StatusOK, "1"}, shipped)
		requireLevel3Restored(t, n)
		requireSameResponses(t, n, withoutEphemeralKeys(t, s.Continuous[name].Responses), "revision")
	})
}

// The release's own binary writes the start of the backup, because a recorded directory has not seen
// the last entries of a recorded backup.
func TestContinuousBackupFromEarlierReleaseIsContinued(t *testing.T) {
	current := buildCurrent(t)
	for _, version := range slow.OldestAndNewest(withLevel4) {
		t.Run(released.Numbers[version], func(t *testing.T) {
			data, dir := clustertest.TempDir(t), clustertest.TempDir(t)
			identity, err := age.GenerateX25519Identity()
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(filepath.Join(data, identityFile), []byte(identity.String()), 0o600))
			flags := []string{"--backup-to=" + filepath.Join(data, encryptedBackup),
				"--backup-recipient=" + identity.Recipient().String()}

			shipIncrement(t, buildRelease(t, version), dir, flags, "before")
			shipIncrement(t, current, dir, flags, "after")

			_, err = currentPrograms(t).must(within(t), verifyBackup(data, encryptedBackup))
			require.NoError(t, err)
			restored := startCurrent(t, restore(t, backupArguments(data, encryptedBackup)...))
			requireSameResponses(t, restored, []exchange{
				{step{Request: "GET /v1/kv/" + shippedKey}, result{http.StatusOK, "2"}},
				{keyedIncrement("before"), result{http.StatusOK, "1"}},
				{keyedIncrement("after"), result{http.StatusOK, "2"}},
			})
		})
	}
}

func keyedIncrement(idempotencyKey string) step {
	return step{Request: "POST /v1/incr/" + shippedKey, Key: idempotencyKey}
}

// shipIncrement runs a node until its continuous backup is current and contains a new write.
func shipIncrement(t *testing.T, programs released.Programs, dir string, flags []string, idempotencyKey string) {
	ctx := within(t)
	n, err := start(ctx, programs, dir, flags...)
	require.NoError(t, err)
	defer func() { require.NoError(t, n.stop()) }()
	require.NoError(t, n.await(ctx, "GET /metrics", isBackupCurrent))
	require.NoError(t, n.writeAndAwaitShipping(ctx, []step{keyedIncrement(idempotencyKey)}))
}

// A current node gets every value that a release saved in its data directory.
func TestFlagsSavedByEarlierReleaseStillApply(t *testing.T) {
	n := currentPrograms(t)
	forEachVersion(t, withLevel4, func(t *testing.T, data string, s *recordedState) {
		dir := filepath.Join(data, savedFlagsDir)
		require.NoError(t, n.createCertificates(within(t), filepath.Join(data, scratchDir)))
		saved := relocateSavedFlags(t, dir, s.Dir, data)
		for _, name := range []string{"require-tls", "backup-recipient", "hold-feature-level"} {
			require.Contains(t, saved, name, "each file of saved flags must be recorded")
		}
		text, err := n.must(within(t), step{Request: "kvnode config show --id=n1 --data-dir=" + dir})
		require.NoError(t, err)
		var effective map[string]any
		require.NoError(t, yaml.Unmarshal([]byte(text), &effective))
		for name, value := range saved {
			require.Equal(t, value, effective[name], name)
		}
	})
}

// relocateSavedFlags changes the paths in the files of dir, and returns all their flags.
func relocateSavedFlags(t *testing.T, dir, from, to string) map[string]any {
	files, err := filepath.Glob(filepath.Join(dir, "*.yaml"))
	require.NoError(t, err)
	flags := map[string]any{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		text = []byte(strings.ReplaceAll(string(text), from, to))
		require.NoError(t, os.WriteFile(file, text, 0o600))
		require.NoError(t, yaml.Unmarshal(text, &flags))
	}
	return flags
}
