package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const tenYears = 3650 * 24 * time.Hour

func (f *jobFixture) retentionOf(job string) time.Duration {
	var consumer struct {
		RetentionMs int64 `json:"retention_ms"`
	}
	require.NoError(f.t, json.Unmarshal([]byte(f.admin("inbox", "consumer", job, "--json")), &consumer))
	return time.Duration(consumer.RetentionMs) * time.Millisecond
}

func TestJobKeysOutlastTheDefaultRetention(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{Nodes: 1})
	f := newJobFixture(t, c)
	f.admin("settings", "set", "inbox_retention_ms=1s")
	f.script(effectScript).requireExit(0, "")
	f.admin("inbox", "process", "control", "key")
	f.await("a later message to expire", func() bool { return f.admin("inbox", "process", "control", "key") != "duplicate" })

	require.NoError(t, c.Nodes()[0].Restart(t.Context()))
	f.requireDoneOnce()
	require.Equal(t, tenYears, f.retentionOf(f.name))
}

func TestJobRetentionIsDeclaredOnlyWhereItIsMissing(t *testing.T) {
	slow.Test(t)
	f := newJobFixture(t, clustertest.Start(t, localcluster.Config{Nodes: 1}))

	f.name = "declared"
	f.admin("inbox", "consumer", f.name, "--retention=2d")
	f.script("true").requireExit(0, "")
	require.Equal(t, 48*time.Hour, f.retentionOf(f.name))

	f.name = "finished without a declaration"
	f.script("true").requireExit(0, "")
	f.admin("inbox", "consumer", f.name, "--default")
	f.script("false").requireExit(0, "skipped")
	require.Equal(t, tenYears, f.retentionOf(f.name))

	f.name = "message consumer"
	f.admin("inbox", "process", f.name, "key", "--body=other")
	f.script("true").requireExit(exitRejected, "choose another JOB")
	require.Equal(t, 14*24*time.Hour, f.retentionOf(f.name))

	f.name = "longer default"
	f.admin("settings", "set", "inbox_retention_ms=7300d")
	f.script("true").requireExit(0, "")
	require.Equal(t, 2*tenYears, f.retentionOf(f.name))
}

func TestSkippedJobAlwaysPrintsTheDateOfAnOldSuccess(t *testing.T) {
	slow.Test(t)
	kvnode, clock := clustertest.Build(t, "-tags", "faults"), filepath.Join(t.TempDir(), "clock")
	require.NoError(t, os.WriteFile(clock, []byte("-360h"), 0o600))
	c := clustertest.Start(t, localcluster.Config{Binary: kvnode, Nodes: 1, Env: []string{"KVNODE_CLOCK_OFFSET_FILE=" + clock}})
	f := newJobFixture(t, c)
	date := func() string { return time.Now().Add(-360 * time.Hour).UTC().Format(time.DateOnly) }
	began := date()
	f.script(effectScript).requireExit(0, "")
	for _, flag := range []string{"--quiet", "--json"} {
		p := f.script(effectScript, flag).requireExit(0, "")
		require.Regexp(t, "has already succeeded, on ("+began+"|"+date()+"); a new run needs a new KEY", p.stderr.String())
	}
}
