//go:build unix

package main

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/prototext"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// trial is a one-node cluster on which an operator tries this version, with a release as the way back.
type trial struct {
	hosts
	old      released.Programs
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

func (r *trial) oldClientSavesBackup() error {
	file := filepath.Join(r.dir, "backup")
	return exec.Command(r.old.Client, "--endpoints="+r.address(1, 0), "--timeout=1m", "snapshot", "save", file).Run()
}

func TestHeldFeatureLevelKeepsTheWayBack(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	old, err := released.Build(t.Context(), released.V030, clustertest.TempDir(t))
	if errors.Is(err, released.ErrNoHistory) {
		t.Skip(err)
	}
	require.NoError(t, err)
	known, err := exec.Command(old.Node, "config", "show", "--id=n1", "--join", "--data-dir="+t.TempDir()).CombinedOutput()
	require.NoError(t, err, "%s", known)
	for _, name := range savedFlags {
		require.Contains(t, string(known), "\n"+name+":", "0.3.0 rejects a flags.yaml with an unknown flag")
	}
	for name, upgraded := range map[string]bool{"upgraded cluster": true, "new cluster": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r, current := &trial{hosts: newHosts(t, 1), old: old}, clustertest.Build(t)
			if upgraded {
				p := r.run(old.Node, r.args(1)...)
				r.use(p, 3)
				p.kill()
			}
			p := r.run(current, append(r.args(1), "--hold-feature-level=3")...)
			r.use(p, 3)
			require.Contains(t, r.kvclient(1, "status"), "the feature level is held at 3 by n1")
			require.NoError(t, r.oldClientSavesBackup())
			p.signal(os.Interrupt)
			p.requireExit(0)

			// The addresses come from flags.yaml, and the hold outlasts a start without its flag.
			for _, binary := range []string{old.Node, current, old.Node} {
				p = r.run(binary)
				r.use(p, 3)
				p.kill()
			}

			p = r.run(current, "--hold-feature-level=0")
			r.use(p, fsm.FeatureLevel)
			require.NotContains(t, r.kvclient(1, "status"), "held")
			require.ErrorContains(t, r.oldClientSavesBackup(), "exit status 10", "the upgrade guide says to upgrade kvclient first")
			r.kvclient(1, "snapshot", "save", filepath.Join(r.dir, "backup"))
			p.kill()
			r.run(old.Node).requireExit(node.ExitDoNotRestart)

			p = r.run(current, "--hold-feature-level=3")
			r.use(p, fsm.FeatureLevel)
			p.awaitOutput("--hold-feature-level has no effect")
		})
	}
}

func TestHeldFeatureLevelKeepsTheArchivesFormat(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	old, err := released.Build(t.Context(), released.V040, clustertest.TempDir(t))
	if errors.Is(err, released.ErrNoHistory) {
		t.Skip(err)
	}
	require.NoError(t, err)
	r, current := &trial{hosts: newHosts(t, 1), old: old}, clustertest.Build(t)
	catalog := filepath.Join(r.dataDir(1), "raft", "archive.catalog")
	for _, binary := range []string{old.Node, current, old.Node} {
		p := r.run(binary, append(r.args(1), "--hold-feature-level=4")...)
		r.use(p, 4)
		p.kill()
		require.NoFileExists(t, catalog)
	}

	p := r.run(current, "--hold-feature-level=0")
	r.use(p, fsm.FeatureLevel)
	p.awaitOutput("archive generation sealed")
	require.NoError(t, r.oldClientSavesBackup())
	p.kill()
	require.FileExists(t, catalog)
	r.run(old.Node).requireExit(node.ExitDoNotRestart)
	r.use(r.run(current), fsm.FeatureLevel)
}

func TestLevel6ChangesNothingUntilTheHoldIsReleased(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	old, err := released.Build(t.Context(), released.V050, clustertest.TempDir(t))
	if errors.Is(err, released.ErrNoHistory) {
		t.Skip(err)
	}
	require.NoError(t, err)
	r, current := &trial{hosts: newHosts(t, 1), old: old}, clustertest.Build(t)
	const days14, days35 = `"retention_ms":1209600000`, `"retention_ms":3024000000`
	redeclare := func() string {
		r.inbox("PUT", "consumer/c", "{"+days35+"}")
		r.inbox("PUT", "consumer/c", `{"result_retention_ms":60000}`)
		return r.inbox("GET", "consumer/c", "")
	}
	for _, binary := range []string{current, old.Node} {
		p := r.run(binary, append(r.args(1), "--hold-feature-level=5")...)
		r.use(p, 5)
		require.Contains(t, redeclare(), days14)
		if binary == current {
			p.awaitOutput("an omitted period shortens")
		}
		p.kill()
	}

	r.use(r.run(current, "--hold-feature-level=0"), fsm.FeatureLevel)
	require.Contains(t, redeclare(), days35)
	r.kvclient(1, "inbox", "consumer", "c", "--entity-retention=90d")
	r.kvclient(1, "inbox", "consumer", "c", "--retention=0", "--entity-retention=0")
	require.Contains(t, r.inbox("GET", "consumer/c", ""), days14)
	require.Contains(t, r.inbox("GET", "consumer/c", ""), `"entity_`+days14[1:])

	r.inbox("POST", "process/c/first", `{"entity":"e","sequence":0}`)
	for sequence := range 2 { // An explicit 0 is final.
		require.Contains(t, r.inbox("POST", "process/c/next", fmt.Sprintf(`{"entity":"e","sequence":%d}`, sequence)), "STALE")
	}

	r.kvclient(1, "inbox", "stop", "c", "manual")
	r.kvclient(1, "inbox", "resolve", "c", "manual", "--applied")
	require.Contains(t, r.inbox("POST", "process/c/manual", "{}"), `"resolved":true`)
}

// inbox sends a request to the HTTP inbox, and returns the response's body.
func (r *trial) inbox(method, path, body string) string {
	url := "http://" + r.address(1, 200) + "/v1/inbox/" + path
	request, err := http.NewRequestWithContext(r.t.Context(), method, url, strings.NewReader(body))
	require.NoError(r.t, err)
	request.Close = true // The node restarts between requests.
	request.Header.Set("Content-Type", "application/json")
	response, err := http.DefaultClient.Do(request)
	require.NoError(r.t, err)
	defer func() { _ = response.Body.Close() }()
	text, err := io.ReadAll(response.Body)
	require.NoError(r.t, err)
	return string(text)
}
