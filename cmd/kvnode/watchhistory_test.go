//go:build unix

package main

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const oldestRevision = "watch_history_oldest_revision"

func (p *program) terminate() {
	p.signal(syscall.SIGTERM)
	p.requireExit(0)
}

func (r *trial) writeAndSnapshot(key string) {
	r.call(r.t, put(key, "v"))
	code, _, errs := runMain(nil, "admin", "snapshot", "--data-dir", r.dataDir(1))
	require.Zero(r.t, code, errs)
}

func TestWatchHistorySurvivesSIGTERMButNotACrash(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	r, current := &trial{hosts: newHosts(t, 1)}, clustertest.Build(t)
	p := r.run(current, r.args(1)...)
	r.writeAndSnapshot("first")
	p.terminate()

	p = r.run(current)
	r.awaitMetric(oldestRevision, 0)
	p.kill()
	require.NoFileExists(t, datadir.WatchHistoryPath(r.dataDir(1)))

	r.run(current)
	r.awaitMetric(oldestRevision, 1)
}
