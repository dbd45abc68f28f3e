package replica

import (
	"errors"
	"io"
	"io/fs"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
)

const largeResultBytes = 512 << 10

// archiveLargeMessage archives a message with an incompressible result.
func (m *archivingMachine) archiveLargeMessage(n int) {
	result := make([]byte, largeResultBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(result)
	m.apply(processEntry(n, result))
	m.wait(1)
	require.NoError(m.t, m.archiver.archiveBacklog(m.t.Context()))
}

// expireAll lets all messages expire, and replaces both snapshots.
func (m *archivingMachine) expireAll() {
	for range 2 {
		m.wait(1500)
		m.snapshot()
	}
}

func (m *archivingMachine) archiveFileBytes() (total int64) {
	names, _ := m.disk.List("archive")
	for _, name := range names {
		if info, err := m.disk.Stat("archive/" + name); err == nil {
			total += info.Size()
		}
	}
	return total
}

func (m *archivingMachine) requireSpaceFreed() {
	m.t.Helper()
	require.Eventually(m.t, func() bool {
		m.archiver.cleanUp(m.t.Context())
		return m.archiveFileBytes() < largeResultBytes/4
	}, 20*time.Second, time.Millisecond)
}

// deadMember is a transport whose peer exits during every snapshot transfer.
type deadMember struct{ raftguard.Inner }

// InstallSnapshot implements raft.Transport.
func (deadMember) InstallSnapshot(raft.ServerID, raft.ServerAddress, *raft.InstallSnapshotRequest, *raft.InstallSnapshotResponse, io.Reader) error {
	return io.ErrUnexpectedEOF
}

func TestDeadMemberDoesNotPinTheArchive(t *testing.T) {
	m := newArchivingMachine(t)
	m.archiveLargeMessage(1)
	_, content, err := pinnedSnapshots{m.stores.Snapshots, &m.archiver.pins}.Open(m.snapshot())
	require.NoError(t, err)
	require.Eventually(t, func() bool { return m.archiveStats().OldestPin > 0 }, 20*time.Second, time.Millisecond)
	transport, sent := newReconnectTransport(deadMember{}), make(chan error, 1)
	defer transport.stop()
	transport.leadsMember.Store(new(func(raft.ServerID, uint64) bool { return true }))
	go func() { sent <- transport.InstallSnapshot("n2", "n2", &raft.InstallSnapshotRequest{}, nil, content) }()
	m.expireAll()
	m.requireSpaceFreed()
	require.Empty(t, sent, "the leader is still waiting for the member")
	require.Zero(t, m.archiveStats().OldestPin)
}

// writerFunc is a function that implements io.Writer.
type writerFunc func([]byte) (int, error)

// Write implements io.Writer.
func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

func TestStalledBackupDoesNotPinTheArchive(t *testing.T) {
	m := newArchivingMachine(t)
	m.archiveLargeMessage(1)
	m.archiveLargeMessage(2)
	stalled := writerFunc(func(b []byte) (int, error) {
		m.expireAll()
		m.archiver.cleanUp(t.Context())
		require.Equal(t, 2, m.rows(), "a backup that is merely slow keeps its records")
		for held := range m.archiver.pins.held {
			m.archiver.pins.setWaiting(held, held.waiting.Add(-maxPinStall-time.Second))
		}
		m.requireSpaceFreed()
		return len(b), nil
	})
	err := (&Replica{machine: m.machine}).CopyArchive(m.View(), stalled, (*fsm.State).WriteSnapshot)
	require.ErrorIs(t, err, errBackupStalled)
	require.NoError(t, (&Replica{machine: m.machine}).CopyArchive(m.View(), io.Discard, (*fsm.State).WriteSnapshot))
	require.Empty(t, m.fatals)
}

// The same applies after a node has received a snapshot in which its own records have expired.
func TestRecordsThatExpiredBeforeARestartAreCleanedUp(t *testing.T) {
	m := newArchivingMachine(t)
	m.archiveLargeMessage(1)
	m.snapshot()
	m.wait(1500)
	m.snapshot()
	m.start()
	require.True(t, m.archiver.wantsSnapshot())
	m.wait(1)
	m.snapshot()
	require.False(t, m.archiver.wantsSnapshot())
	m.requireSpaceFreed()
}

// unreadableSnapshots is a snapshot store whose files cannot be opened.
type unreadableSnapshots struct {
	raft.SnapshotStore
	err error
}

// Open implements raft.SnapshotStore.
func (s unreadableSnapshots) Open(string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	return nil, nil, &fs.PathError{Op: "open", Path: "state.bin", Err: s.err}
}

func TestDiskErrorWhileRestoringIsNotCorruption(t *testing.T) {
	m := newArchivingMachine(t)
	m.snapshot()
	unrecoverable := func(snapshots raft.SnapshotStore, prepareLevel error) bool {
		r := &Replica{machine: newMachine(m.log, func(uint64) error { return prepareLevel }, func(error) {})}
		err := r.restoreNewest(Stores{Logs: m.stores.Logs, Snapshots: snapshots})
		require.Error(t, err)
		_, ok := errors.AsType[*UnrecoverableError](err)
		return ok
	}
	require.False(t, unrecoverable(unreadableSnapshots{m.stores.Snapshots, syscall.EIO}, nil))
	require.False(t, unrecoverable(m.stores.Snapshots, syscall.ENOSPC))
	require.True(t, unrecoverable(unreadableSnapshots{m.stores.Snapshots, syscall.ENOENT}, nil))
}
