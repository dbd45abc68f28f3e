//go:build unix

package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/prototext"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// trial is a one-node cluster on which an operator tries this version, with a release as the way back.
type trial struct {
	hosts
	messages int // how many messages have been processed
}

func (r *trial) run(binary string, args ...string) *program {
	args = append([]string{"--id=n1", "--data-dir=" + r.dataDir(1), "--archive-records=1"}, args...)
	p := startBinary(r.t, binary, withFastElection(args)...)
	require.Eventually(r.t, func() bool { return p.exited() || readyz(r.base) == 200 }, clustertest.ReadyTimeout, 20*time.Millisecond)
	return p
}

// awaitMetric waits until the node reports a metric's value.
func (r *trial) awaitMetric(name string, value int) {
	r.t.Helper()
	want := fmt.Sprintf("\nkvonce_%s %d\n", name, value)
	require.Eventually(r.t, func() bool { return strings.Contains(r.metrics(r.t), want) },
		clustertest.ReadyTimeout, 20*time.Millisecond, "no metric %q", want)
}

func (r *trial) process(key string) kvoncev1.InboxResult_Status {
	request := &kvoncev1.Request{}
	text := fmt.Sprintf(`unregistered {inbox {consumer: "payments" message_key: %q process {}}}`, key)
	require.NoError(r.t, prototext.Unmarshal([]byte(text), request))
	return r.call(r.t, request).GetCommand().GetInbox().GetStatus()
}

// use checks all earlier data. It then adds some that is in a snapshot and the archive, and some
// that is only in the log.
func (r *trial) use(p *program, level int) {
	r.t.Helper()
	require.False(r.t, p.exited(), "%s", &p.out)
	r.awaitMetric("feature_level", level)
	for i := range r.messages {
		require.Equal(r.t, kvoncev1.InboxResult_DUPLICATE, r.process(fmt.Sprint(i)))
		require.Equal(r.t, "v", string(r.call(r.t, get(fmt.Sprint(i))).GetRead().Kvs[0].Value))
	}
	for _, snapshot := range []bool{true, false} {
		key := fmt.Sprint(r.messages)
		r.messages++
		r.process(key)
		r.call(r.t, put(key, "v"))
		r.awaitMetric("archive_records", r.messages)
		if snapshot {
			code, _, errs := runMain(nil, "admin", "snapshot", "--data-dir", r.dataDir(1))
			require.Zero(r.t, code, errs)
		}
	}
}

func lastRelease(t *testing.T) released.Programs { return release(t, released.Latest) }

// lastReleaseBelowLevel7 returns the last release that obeys a hold below fsm.MinServingLevel.
func lastReleaseBelowLevel7(t *testing.T) released.Programs { return release(t, released.V0100) }

func release(t *testing.T, version string) released.Programs {
	programs, err := released.Build(t.Context(), version, clustertest.TempDir(t))
	if errors.Is(err, released.ErrNoHistory) {
		t.Skip(err)
	}
	require.NoError(t, err)
	return programs
}

func TestHeldFeatureLevelKeepsTheWayBack(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	old, current, level := lastRelease(t), clustertest.Build(t), int(released.Levels[released.Latest])
	for name, first := range map[string]string{"upgraded cluster": old.Node, "new cluster": current} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := &trial{hosts: newHosts(t, 1)}
			p := r.run(first, append(r.args(1), fmt.Sprint("--hold-feature-level=", level))...)
			r.use(p, level)
			p.kill()

			// The addresses come from flags.yaml, and the hold outlasts a start without its flag.
			for _, binary := range []string{current, old.Node} {
				p = r.run(binary)
				r.use(p, level)
				require.NotContains(t, p.out.String(), overriddenHold)
				p.kill()
			}
			require.FileExists(t, filepath.Join(r.dataDir(1), holdFile))

			r.use(r.run(current, "--hold-feature-level=0"), fsm.FeatureLevel)
			require.NoFileExists(t, filepath.Join(r.dataDir(1), holdFile))
		})
	}
}

const overriddenHold = "--hold-feature-level is below the level that this node requires"

// Below level 5, the archive has no generations.
func TestHoldBelowTheMinimumLevelIsOverridden(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	r, current := &trial{hosts: newHosts(t, 1)}, clustertest.Build(t)
	catalog := filepath.Join(r.dataDir(1), "raft", "archive.catalog")
	p := r.run(lastReleaseBelowLevel7(t).Node, append(r.args(1), "--hold-feature-level=4")...)
	r.use(p, 4)
	p.kill()
	require.NoFileExists(t, catalog)

	p = r.run(current) // with the saved hold
	r.use(p, fsm.MinServingLevel)
	p.awaitOutput(overriddenHold)
	p.awaitOutput("archive generation sealed")
	p.kill()
	require.FileExists(t, catalog)

	p = r.run(current, "--hold-feature-level=6")
	r.use(p, fsm.MinServingLevel)
	p.awaitOutput(overriddenHold)
}

func TestRecoveryRejectsACorruptArchiveWithoutGenerations(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	r := &trial{hosts: newHosts(t, 1)}
	p := r.run(lastReleaseBelowLevel7(t).Node, append(r.args(1), "--hold-feature-level=4")...)
	r.awaitMetric("feature_level", 4)
	r.process("a key that is stored uncompressed")
	r.awaitMetric("archive_records", 1)
	p.signal(os.Interrupt) // which takes a snapshot
	p.requireExit(0)

	tables, err := filepath.Glob(filepath.Join(r.dataDir(1), "raft", "archive", "*.sst"))
	require.NoError(t, err)
	for _, table := range tables {
		content, err := os.ReadFile(table)
		require.NoError(t, err)
		corrupt := bytes.ReplaceAll(content, []byte("uncompressed"), []byte("Uncompressed"))
		require.NoError(t, os.WriteFile(table, corrupt, 0o600))
	}
	_, err = datadir.Recover(r.dataDir(1), "", false)
	require.ErrorContains(t, err, "the message archive is corrupt")
}

// The leader runs an old release, and stays below the minimum level because of another member's
// hold. It accepts the upgraded node, which must not pass requests to it.
func TestFollowerOfALeaderBelowTheMinimumLevelServesNothing(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	h, old := newHosts(t, 3), lastReleaseBelowLevel7(t)
	first := startBinary(t, old.Node, h.args(1)...)
	startBinary(t, old.Node, h.args(2)...)
	holder := startBinary(t, old.Node, append(h.args(3), "--hold-feature-level=6")...)
	h.kvclient(2, "put", "k", "before")
	h.kvclient(2, "member", "transfer-leader", "--to=n2")
	first.kill()

	h.start(1)
	require.Eventually(t, func() bool {
		return strings.Contains(h.readiness(), "but this version serves only from level 7")
	}, clustertest.ReadyTimeout, 20*time.Millisecond)
	forwarded := put("k", "after")
	forwarded.Forward = true
	for _, request := range []*kvoncev1.Request{forwarded, get("k")} {
		require.Equal(t, kvoncev1.Outcome_REFUSED, callOne(t, h.address(1, 0), request).GetOutcome())
	}
	code, _ := h.http(http.MethodPut, "/v1/kv/k")
	require.Equal(t, http.StatusServiceUnavailable, code)

	holder.kill()
	h.start(3)
	require.Eventually(t, func() bool { return readyz(h.base) == http.StatusOK }, clustertest.ReadyTimeout, 20*time.Millisecond)
	require.Contains(t, h.kvclient(1, "get", "k"), "before")
}

// http sends a request to the first node. The status code is 0 if there is no response.
func (h hosts) http(method, path string) (code int, body string) {
	request, err := http.NewRequestWithContext(h.t.Context(), method, "http://"+h.address(1, 200)+path, nil)
	require.NoError(h.t, err)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, ""
	}
	defer func() { _ = response.Body.Close() }()
	text, err := io.ReadAll(response.Body)
	require.NoError(h.t, err)
	return response.StatusCode, string(text)
}

func (h hosts) readiness() string {
	_, body := h.http(http.MethodGet, "/readyz?verbose")
	return body
}
