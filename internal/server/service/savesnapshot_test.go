package service_test

import (
	"bytes"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/internal/state/access"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// A backup from any node includes every previously acknowledged write. An isolated node provides
// only a serializable backup of its local state.
func TestBackupFromAnyNodeHasAllAcknowledgedWrites(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		c.Leader()
		c.WaitRecords()
		for _, m := range c.Nodes {
			out := m.Service.Process(t.Context(), keyedWrite(m.ID, "x"))
			require.Equal(t, kvoncev1.Code_OK, out.Code, out.Message)
		}
		for _, m := range c.Nodes {
			var file bytes.Buffer
			require.NoError(t, m.Service.SaveSnapshot(t.Context(), &kvoncev1.SaveSnapshotRequest{}, &file))
			s, h, err := backup.Read(&file)
			require.NoError(t, err)
			kv, _ := s.Read([]byte("n"))
			require.Equal(t, []any{"3", m.ID, "test"}, []any{string(kv.Value), h.Node, h.ClusterName})
		}
		isolated := c.Nodes[0]
		c.Isolate(isolated)
		time.Sleep(time.Minute) // in simulated time
		require.Equal(t, codes.Unavailable, status.Code(isolated.Service.SaveSnapshot(t.Context(), &kvoncev1.SaveSnapshotRequest{}, io.Discard)))
		require.NoError(t, isolated.Service.SaveSnapshot(t.Context(), &kvoncev1.SaveSnapshotRequest{Consistency: kvoncev1.Consistency_SERIALIZABLE}, io.Discard))
	})
}

func TestBackupFailsBeforeNodeStarts(t *testing.T) {
	err := service.New(service.Identity{}, nil).SaveSnapshot(t.Context(), &kvoncev1.SaveSnapshotRequest{}, io.Discard)
	require.Equal(t, codes.Unavailable, status.Code(err))
}

// blockingWriter signals on its started channel at each write, and then blocks until its release
// channel is closed.
type blockingWriter struct{ started, release chan struct{} }

func (h blockingWriter) Write(b []byte) (int, error) {
	h.started <- struct{}{}
	<-h.release
	return len(b), nil
}

// Each backup pins a state in memory, so only a few may run at a time.
func TestConcurrentBackupsAreLimited(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		s := c.Leader().Service
		local := &kvoncev1.SaveSnapshotRequest{Consistency: kvoncev1.Consistency_SERIALIZABLE}
		require.Eventually(t, func() bool { return s.SaveSnapshot(t.Context(), local, io.Discard) == nil }, time.Minute, time.Second)
		h := blockingWriter{make(chan struct{}), make(chan struct{})}
		saved := make(chan error)
		for range service.MaxSaves {
			go func() { saved <- s.SaveSnapshot(t.Context(), local, h) }()
			<-h.started
		}
		require.Equal(t, codes.ResourceExhausted, status.Code(s.SaveSnapshot(t.Context(), local, io.Discard)))
		close(h.release)
		go func() {
			for range h.started {
			}
		}()
		for range service.MaxSaves {
			require.NoError(t, <-saved)
		}
		close(h.started)
		require.NoError(t, s.SaveSnapshot(t.Context(), local, io.Discard))
	})
}

// With authentication enabled, a backup requires the operate permission. The node's own scheduled
// backups still work.
func TestBackupRequiresOperatePermission(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		s, r := enableAuth(t, c).Service, &kvoncev1.SaveSnapshotRequest{}
		require.Error(t, s.SaveSnapshot(transport.WithCredentials(t.Context(), bearer("reader")), r, io.Discard))
		require.NoError(t, s.SaveSnapshot(transport.WithCredentials(t.Context(), bearer("operator")), r, io.Discard))
		require.NoError(t, s.SaveSnapshot(transport.WithCredentials(t.Context(), access.Credentials{Local: true}), r, io.Discard))
	})
}

// A node's data includes the log entries after its newest snapshot. After a restart without a
// quorum, the node cannot determine which of those entries are committed, so even a serializable
// backup fails.
func TestBackupFailsAfterRestartWithoutQuorum(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		local := &kvoncev1.SaveSnapshotRequest{Consistency: kvoncev1.Consistency_SERIALIZABLE}
		l := c.Leader()
		m := c.Others(l)[0]
		c.SnapshotAll(l)
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", "v")).Code)
		c.Applied(m, l)
		require.NoError(t, m.Service.SaveSnapshot(t.Context(), local, io.Discard))
		for _, n := range c.Nodes {
			c.Crash(n)
		}
		c.Start(m)
		err := m.Service.SaveSnapshot(t.Context(), local, io.Discard)
		require.Equal(t, codes.Unavailable, status.Code(err), err)
		require.ErrorContains(t, err, "kvnode recover")
	})
}
