package service_test

import (
	"io/fs"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Cluster time keeps running, so a lease that could not be extended would pass to a second worker.
func TestWorkerKeepsItsMessageWhileFilesAreLost(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, c *Cluster, d *disks) {
		l := c.Leader()
		call := func(m *kvoncev1.InboxCall) *kvoncev1.InboxResult {
			return d.do(l, transport.Caller{}, inboxRequest("mail", m)).GetCommand().GetInbox()
		}
		begin := func(owner string) *kvoncev1.InboxResult {
			return call(&kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Begin{Begin: &kvoncev1.Begin{Owner: []byte(owner), LeaseMs: 10_000}}})
		}
		granted := begin("the first worker")
		l.Files().SetLoss(fs.ErrNotExist)
		for range 10 {
			time.Sleep(3 * time.Second)
			call(&kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Extend{Extend: &kvoncev1.Extend{Fence: granted.GetFence(), LeaseMs: 10_000}}})
		}
		require.Equal(t, kvoncev1.Code_NOT_READY, d.put(c))
		l.Files().SetLoss(nil)
		time.Sleep(3 * time.Second)
		require.Equal(t, kvoncev1.Code_OK, d.put(c))
		require.NotEqual(t, granted.GetStatus().String(), begin("the other worker").GetStatus().String())
	})
}

// Each RPC that got no response would hold a file descriptor until the node exits.
func TestHaltedNodeRejectsRPCs(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		m := c.Others(l)[0]
		m.Halt(fs.ErrNotExist)
		time.Sleep(time.Second)
		err := l.Net.AppendEntries(raft.ServerID(m.ID), m.Net.LocalAddr(), &raft.AppendEntriesRequest{}, &raft.AppendEntriesResponse{})
		require.ErrorIs(t, err, raft.ErrRaftShutdown)
	})
}

func TestHaltedNodeSurvivesAnUnreadableLog(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		m := c.Others(c.Leader())[0]
		c.WaitRecords()
		c.Crash(m)
		c.StartIsolated(m)
		m.BeforeRead.Store(new(func(index uint64) error {
			if index != 2 { // Only Raft reads this far back, when it applies the log.
				return nil
			}
			m.Halt(fs.ErrNotExist)
			return fs.ErrNotExist
		}))
		c.Heal(m)
		require.Eventually(t, m.Files().Halted, time.Minute, time.Second)
		require.NoError(t, m.Live())
	})
}

func TestRemovalKeepsAQuorumWithFiles(t *testing.T) {
	withDisks(t, 3, func(t *testing.T, c *Cluster, d *disks) {
		l := c.Leader()
		lost, intact := c.Others(l)[0], c.Others(l)[1]
		remove := func(m *Node) error {
			_, err := d.nodes[l.ID].RemoveMember(t.Context(), &kvoncev1.RemoveMemberRequest{NodeId: m.ID})
			return err
		}
		lost.Files().SetLoss(fs.ErrNotExist)
		time.Sleep(10 * time.Second)
		require.ErrorContains(t, remove(intact), "data files are lost on "+lost.ID)
		require.ErrorContains(t, remove(l), "data files are lost on "+lost.ID)
		require.NoError(t, remove(lost))
	})
}
