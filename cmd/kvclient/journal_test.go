package main

import (
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// runAndKill starts kvclient, kills it with SIGKILL after the given delay, and returns its standard
// output.
func (b *binary) runAndKill(after time.Duration, args ...string) string {
	b.t.Helper()
	var out strings.Builder
	cmd := exec.Command(b.path, args...)
	cmd.Env = append(os.Environ(), "KVCLIENT_ENDPOINTS="+b.endpoints)
	cmd.Stdout = &out
	require.NoError(b.t, cmd.Start())
	timer := time.AfterFunc(after, func() { _ = cmd.Process.Kill() }) // it may have exited already
	defer timer.Stop()
	_ = cmd.Wait()
	return out.String()
}

// A command with a journal takes effect exactly once and always prints the same result, no matter
// when it is killed or how often it is rerun.
func TestG1JournaledCommandsSurviveKills(t *testing.T) {
	slow.Test(t)
	b := newBinary(t, clustertest.Start(t, localcluster.Config{}))
	began := time.Now()
	require.Zero(t, b.run("", "--journal", filepath.Join(t.TempDir(), "first"), "incr", "other").code)
	runTime := time.Since(began) // an estimate, which varies with machine load
	const rounds = 30
	silent := 0
	for i := 1; i <= rounds; i++ {
		args := []string{"--journal", filepath.Join(t.TempDir(), "journal"), "incr", "n"}
		output := b.runAndKill(rand.N(runTime), args...)
		if output == "" {
			silent++
			runTime += runTime / 4
		} else {
			runTime -= runTime / 4
		}
		for range 2 {
			r := b.run("", args...)
			require.Zero(t, r.code, r.stderr)
			require.Equal(t, strconv.Itoa(i)+"\n", r.stdout)
			require.Contains(t, []string{"", r.stdout}, output)
		}
	}
	require.Greater(t, silent, rounds/4, "kills came too late")
	require.NotContains(t, b.run("", "clients").stdout, "kvclient", "no client is leaked")
}

// A journal is bound to the first command that uses it, even if that command fails.
func TestJournalIsBoundToOneCommand(t *testing.T) {
	slow.Test(t)
	b := newBinary(t, clustertest.Start(t, localcluster.Config{}))
	path := filepath.Join(t.TempDir(), "journal")
	for range 2 {
		require.Equal(t, result{0, "OK\n", ""}, b.run("text", "put", "k", "-", "--journal", path))
	}
	for _, args := range [][]string{{"incr", "k"}, {"put", "k", "other"}, {"delete", "k"}} {
		r := b.run("", append([]string{"--journal", path}, args...)...)
		require.Equal(t, exitUnknown, r.code, r.stderr)
		require.Contains(t, r.stderr, "belongs to a different command, which was applied")
	}
	for command, args := range map[string][]string{"incr": {"incr", "k"}, "cas": {"cas", "k", "x", "--absent"}} {
		for i := range 2 {
			r := b.run("", append(args, "--journal", path+command)...)
			require.Equal(t, exitRejected, r.code, command)
			require.Equal(t, i > 0, strings.Contains(r.stderr, "use a new journal file to try again"), r.stderr)
			require.Zero(t, b.run("", "delete", "k").code)
		}
		require.Zero(t, b.run("text", "put", "k", "-").code)
		r := b.run("", "put", "k", "other", "--journal", path+command, "-o", "json")
		require.Equal(t, exitUnknown, r.code, r.stderr)
		require.Contains(t, r.stderr, "which was rejected")
		require.Contains(t, r.stderr, `"code":"LABEL_USED"`)
		require.Contains(t, r.stderr, `"outcome":"unknown"`)
	}
}

func TestJournalTakesTheClustersMaximumTTL(t *testing.T) {
	slow.Test(t)
	b := newBinary(t, clustertest.Start(t, localcluster.Config{}))
	require.Zero(t, b.run("", "settings", "set", "client_ttl_max_ms=1h").code)
	path := filepath.Join(t.TempDir(), "journal")
	require.Equal(t, result{0, "1\n", ""}, b.run("", "incr", "n", "--journal", path))
	explicit := b.run("", "incr", "n", "--journal", path+"2", "--journal-ttl", "24h")
	require.Contains(t, explicit.stderr, "client_ttl_max_ms")
}

// A journal also replays the error of a write that was applied, but whose client had expired.
func TestOnlyAWriteWithoutEffectInvitesANewJournal(t *testing.T) {
	for _, outcome := range []client.Outcome{client.NotApplied, client.Applied, client.Unknown} {
		replayed := &client.Error{Code: "CLIENT_EXPIRED", Outcome: outcome, Meta: client.Meta{Replayed: true}}
		require.Equal(t, outcome == client.NotApplied, isReplayedRejection(replayed), outcome)
	}
}

// A rerun can fail before it reads its journal, although the first run was applied.
func TestRerunThatFailsEarlyGivesUnknownOutcome(t *testing.T) {
	for name, test := range map[string]struct {
		stdin string
		args  []string
	}{
		"invalid value":      {"", []string{"put", "k", "v", "--ttl", "-1s"}},
		"invalid flag":       {"", []string{"incr", "n", "--by", ""}},
		"missing input":      {"", []string{"txn"}},
		"oversized input":    {strings.Repeat("x", maxStdin+1), []string{"put", "k", "-"}},
		"missing lock":       {"", []string{"incr", "n", "--fence", ""}},
		"missing token file": {"", []string{"incr", "n", "--token-file", filepath.Join(t.TempDir(), "token")}},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "journal")
			args := append(test.args, "--journal", path, "-o", "json")
			first := kvclient(test.stdin, args...)
			require.Contains(t, first.stderr, `"outcome":"not_applied"`)

			require.NoError(t, os.WriteFile(path, nil, 0o600)) // as mktemp does
			require.Contains(t, kvclient(test.stdin, args...).stderr, `"outcome":"not_applied"`)

			c, err := client.Open(t.Context(), client.WithJournal(path), client.WithEndpoints(unreachableAddress))
			require.NoError(t, err)
			require.NoError(t, c.Close(t.Context()))
			rerun := kvclient(test.stdin, args...)
			require.Equal(t, exitUnknown, rerun.code, rerun.stderr)
			require.Contains(t, rerun.stderr, `"outcome":"unknown"`)
		})
	}
}

func TestJournalOfAnInvalidCommandLineMayComeFromTheEnvironment(t *testing.T) {
	a := app{args: []string{"incr", "n", "--bogus"}, env: []string{"KVCLIENT_JOURNAL=path"}}
	require.Equal(t, "path", a.journalInArguments())
}

// If the journal is unreadable, kvclient cannot know whether the command has already run.
func TestUnreadableJournalGivesUnknownOutcome(t *testing.T) {
	path := filepath.Join(t.TempDir(), "journal")
	require.NoError(t, os.WriteFile(path, []byte("no journal"), 0o600))
	r := kvclient("", "--journal", path, "incr", "n", "-o", "json")
	require.Equal(t, exitUnknown, r.code, r.stderr)
	require.Contains(t, r.stderr, `"code":"JOURNAL_FAILED"`)
	require.Contains(t, r.stderr, "a new journal repeats every label")
	require.Contains(t, r.stderr, `"outcome":"unknown"`)
}

func TestLockedJournalGivesUnknownOutcome(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "journal")
	c, err := client.Open(t.Context(), client.WithJournal(path), client.WithEndpoints(unreachableAddress))
	require.NoError(t, err)
	r := kvclient("", "--journal", path, "incr", "n", "--timeout", "2s")
	require.Equal(t, exitUnknown, r.code, r.stderr)
	require.Contains(t, r.stderr, "rerun the command")
	require.NoError(t, c.Close(t.Context()))
	require.Equal(t, exitUnavailable, kvclient("", "--journal", path, "incr", "n").code)
	require.Equal(t, exitUsage, kvclient("", "--journal", path, "get", "n").code, "a read needs no journal")
}
