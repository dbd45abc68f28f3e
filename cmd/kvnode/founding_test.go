//go:build unix

package main

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// founders runs the initial members of a cluster that has the same name as a storedCluster.
type founders struct {
	t             *testing.T
	dir, location string
	base, size    int
}

func newFounders(t *testing.T, size int) *founders {
	slow.Test(t)
	t.Parallel()
	return &founders{t, t.TempDir(), t.TempDir(), freeport.Block(t), size}
}

func (f *founders) start(i int, flags ...string) *program {
	var members []string
	for n := 1; n <= f.size; n++ {
		members = append(members, fmt.Sprintf("n%d=%s", n, freeport.Address(f.base+100+n)))
	}
	return start(f.t, append([]string{fmt.Sprint("--id=n", i), "--data-dir", filepath.Join(f.dir, fmt.Sprint(i)),
		"--cluster-name=shop", "--backup-to", f.location, "--initial-cluster", strings.Join(members, ","),
		"--listen-client", freeport.Address(f.base + i), "--listen-raft", freeport.Address(f.base + 100 + i),
		"--listen-http", freeport.Address(f.base + 200 + i)}, flags...)...)
}

// await waits until a node has the given readiness, and only the given warning about founding.
func (f *founders) await(i int, ready bool, warning string) {
	f.t.Helper()
	conn, err := grpc.NewClient(freeport.Address(f.base+i), grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(f.t, err)
	defer conn.Close()
	require.EventuallyWithT(f.t, func(t *assert.CollectT) {
		s, err := kvoncev1.NewClusterClient(conn).Status(f.t.Context(), &kvoncev1.StatusRequest{})
		require.NoError(t, err)
		require.Equal(t, ready, s.GetReady())
		names := mapped(s.GetWarnings(), (*kvoncev1.Warning).GetName)
		for _, name := range []string{"founding_blocked", "earlier_cluster"} {
			require.Equal(t, name == warning, slices.Contains(names, name), name)
		}
	}, clustertest.ReadyTimeout, 50*time.Millisecond)
}

func (f *founders) stop(p *program) {
	p.signal(syscall.SIGTERM)
	p.requireExit(0)
}

func TestFounderWaitsIfTheBackupHoldsItsCluster(t *testing.T) {
	f := newFounders(t, 1)
	storeCluster(t, f.location, fsm.ID{0xaa})
	p := f.start(1)
	f.await(1, false, "founding_blocked")
	p.awaitOutput("would forget its message keys")
	require.Equal(t, http.StatusServiceUnavailable, readyz(f.base))
	f.stop(p)
	require.NotContains(t, p.out.String(), "this is a new cluster")

	p = f.start(1, "--allow-new-cluster")
	f.await(1, true, "")
	p.awaitOutput("it has no users and no message keys")
	f.stop(p)
	_, saved, _ := runMain(nil, "config", "show", "--id=n1", "--data-dir", filepath.Join(f.dir, "1"))
	require.Contains(t, saved, "allow-new-cluster: false")
	p = f.start(1)
	f.await(1, true, "")
	f.stop(p)

	f.dir = t.TempDir()
	f.start(1, "--cluster-name=another")
	f.await(1, true, "")
}

func TestHungStoreOnlyDelaysFounding(t *testing.T) {
	f := newFounders(t, 1)
	storeCluster(t, f.location, fsm.ID{0xaa})
	manifests, err := filepath.Glob(filepath.Join(f.location, "*", "base", "*.manifest"))
	require.NoError(t, err)
	content, err := os.ReadFile(manifests[0])
	require.NoError(t, err)
	// Reading a pipe hangs until the test writes to it.
	require.NoError(t, os.Remove(manifests[0]))
	require.NoError(t, syscall.Mkfifo(manifests[0], 0o600))
	pipe, err := os.OpenFile(manifests[0], os.O_RDWR, 0)
	require.NoError(t, err)
	p := f.start(1)
	f.await(1, true, "")

	require.NoError(t, os.WriteFile(filepath.Join(f.location, "repaired"), content, 0o600))
	require.NoError(t, os.Rename(filepath.Join(f.location, "repaired"), manifests[0]))
	_, err = pipe.Write(content)
	require.NoError(t, err)
	require.NoError(t, pipe.Close())
	f.await(1, true, "earlier_cluster")
	f.stop(p)
	f.start(1)
	f.await(1, true, "")
}

func TestLateFounderIgnoresItsOwnClustersBackup(t *testing.T) {
	f := newFounders(t, 3)
	// Another location holds n3 back, so that it is counted as a founder but starts last.
	late := f.start(3, "--backup-to", storeCluster(t, t.TempDir(), fsm.ID{0xaa}).location)
	second := f.start(2, "--backup-to", storeCluster(t, t.TempDir(), fsm.ID{0xaa}).location)
	f.await(2, false, "founding_blocked")
	f.await(3, false, "founding_blocked")
	f.start(1).awaitOutput("cluster configuration written")
	f.stop(late)
	f.stop(second)
	f.start(2)
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		require.NotEmpty(t, listClusters(t, nil, f.location)[0].Bases)
	}, 2*time.Minute, 100*time.Millisecond)
	f.start(3)
	f.await(3, true, "")
}

// The install guide removes initial-cluster from the configuration file of a running cluster.
func TestNodeWithoutInitialClusterRestartsButNeverFounds(t *testing.T) {
	f := newFounders(t, 1)
	p := f.start(1, "--backup-to=")
	f.await(1, true, "")
	f.stop(p)
	data, file := filepath.Join(f.dir, "1"), filepath.Join(f.dir, "kvnode.yaml")
	require.NoError(t, os.WriteFile(file, fmt.Appendf(nil,
		"id: n1\ncluster-name: shop\ndata-dir: %s\nlisten-client: %s\nlisten-raft: %s\nlisten-http: %s\n",
		data, freeport.Address(f.base+1), freeport.Address(f.base+101), freeport.Address(f.base+201)), 0o600))
	p = start(t, "--config", file)
	f.await(1, true, "")
	f.stop(p)
	require.NoError(t, os.RemoveAll(data))
	p = start(t, "--config", file)
	p.requireExit(2)
	require.Contains(t, p.out.String(), "mount its volume")
}
