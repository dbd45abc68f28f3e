package replica

import (
	"context"
	"errors"
	"io"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/replica/archive"
)

// archivingMachine is a state machine with an archive and snapshots. The test drives it directly,
// without Raft.
type archivingMachine struct {
	*machine
	t      *testing.T
	stores Stores
	disk   vfs.FS
	fault  atomic.Pointer[func(errorfs.Op) error]
	fatals chan error
	index  uint64
}

func newArchivingMachine(t *testing.T) *archivingMachine {
	m := &archivingMachine{t: t, fatals: make(chan error, 10)}
	m.disk = errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if f := m.fault.Load(); f != nil {
			return (*f)(op)
		}
		return nil
	}))
	snapshots, err := raft.NewFileSnapshotStore(t.TempDir(), 2, io.Discard)
	require.NoError(t, err)
	m.stores = Stores{Logs: raft.NewInmemStore(), Snapshots: snapshots}
	m.start()
	t.Cleanup(func() { require.NoError(t, m.stores.Archive.Close()) })
	settings := fsm.DefaultSettings()
	settings[fsm.InboxRetention] = 1000
	m.apply(&fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemGenesis, Genesis: fsm.Genesis{ClusterID: fsm.ID{1}, Settings: settings}}}})
	m.apply(&fsm.Entry{NewLevel: fsm.FeatureLevel})
	return m
}

// start starts or restarts the machine from the newest snapshot, with a cold cache.
func (m *archivingMachine) start() {
	if m.stores.Archive != nil {
		require.NoError(m.t, m.stores.Archive.Close())
	}
	fatal := func(err error) { m.fatals <- err }
	var err error
	m.stores.Archive, err = archive.Open("", archive.Options{FS: m.disk, Failed: fatal})
	require.NoError(m.t, err)
	m.machine = quietMachine(fatal)
	m.useArchive(m.stores, 1)
	require.NoError(m.t, (&Replica{machine: m.machine}).restoreNewest(m.stores))
}

func (m *archivingMachine) apply(e *fsm.Entry) applied {
	m.index++
	return m.Apply(&raft.Log{Index: m.index, Term: 1, Data: e.Encode(nil)}).(applied)
}

func (m *archivingMachine) wait(ms uint64) { m.apply(&fsm.Entry{Time: m.View().Time() + ms}) }

func messageKey(n int) inbox.Key {
	return inbox.Key{ConsumerKey: inbox.ConsumerKey{Name: "c"}, Message: strconv.Itoa(n)}
}

func processEntry(n int, result []byte) *fsm.Entry {
	c := fsm.Command{Kind: fsm.Kind(inbox.Process), Inbox: &inbox.Call{Kind: inbox.Process, Key: messageKey(n), Result: result}}
	return &fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemUnregistered, Command: c.Encode()}}}
}

func (m *archivingMachine) finishAndArchive(n int) error {
	m.apply(processEntry(n, nil))
	m.wait(1)
	return m.archiver.archiveBacklog(context.Background())
}

func (m *archivingMachine) snapshot() string {
	id, err := m.trySnapshot()
	require.NoError(m.t, err)
	return id
}

func (m *archivingMachine) trySnapshot() (id string, err error) {
	c, err := m.Snapshot()
	require.NoError(m.t, err)
	defer c.Release()
	_, transport := raft.NewInmemTransport("")
	sink, err := m.stores.Snapshots.Create(1, m.index, 1, raft.Configuration{}, 1, transport)
	require.NoError(m.t, err)
	return sink.ID(), c.Persist(sink)
}

func (m *archivingMachine) fail(kind errorfs.OpKind, err error) {
	m.fault.Store(new(func(op errorfs.Op) error {
		if op.Kind == kind {
			return err
		}
		return nil
	}))
}

// rows returns the number of rows on disk, live or not.
func (m *archivingMachine) rows() int {
	rows, err := m.stores.Archive.Read(inbox.Queue{ConsumerKey: messageKey(0).ConsumerKey, State: inbox.Completed},
		inbox.Place{}, inbox.MaxTime, archive.BatchBytes)
	require.NoError(m.t, err)
	return len(rows)
}

// A snapshot lets Raft truncate the log, so the snapshot must contain every record that is not in
// the archive.
func TestSnapshotKeepsRecordsUntilTheyAreDurablyArchived(t *testing.T) {
	m := newArchivingMachine(t)
	require.NoError(t, m.finishAndArchive(1))
	m.snapshot()
	m.start() // without the tail
	writing, resume, written := make(chan struct{}, 100), make(chan struct{}), make(chan error)
	m.fault.Store(new(func(op errorfs.Op) error {
		if op.Kind != errorfs.OpCreate {
			return nil
		}
		writing <- struct{}{}
		<-resume
		return syscall.ENOSPC
	}))
	go func() { written <- m.finishAndArchive(2) }()
	<-writing
	m.snapshot()
	close(resume)
	require.ErrorIs(t, <-written, syscall.ENOSPC)

	m.fault.Store(nil)
	disk := vfs.NewMem() // the failed store still holds the lock
	_, err := vfs.Clone(m.disk, disk, "", "")
	require.NoError(t, err)
	m.disk = disk
	m.start()
	for n := 1; n <= 2; n++ {
		_, found := m.View().Inbox().Get(messageKey(n))
		require.True(t, found, n)
	}
}

func TestSnapshotFlushesBufferedRecords(t *testing.T) {
	m := newArchivingMachine(t)
	m.archiver.threshold = 3 * firstStepDivisor
	for n, want := range []ArchiveStats{{Backlog: 1}, {Backlog: 2}, {Records: 3}, {Records: 3, Backlog: 1}} {
		require.NoError(t, m.finishAndArchive(n))
		require.Equal(t, uint64(n+1), m.archiveStats().Backlog+m.archiveStats().Records)
		require.Equal(t, n == 2, m.archiveStats().BufferBytes > 0)
		m.snapshot()
		m.start()
		m.archiver.threshold = 3 * firstStepDivisor
		got := m.archiveStats()
		require.Equal(t, want, ArchiveStats{Records: got.Records, Backlog: got.Backlog}, "no batch is smaller than the first step")
		for earlier := range n + 1 {
			_, found := m.View().Inbox().Get(messageKey(earlier))
			require.True(t, found)
		}
	}
}

func TestFailedFlushCancelsTheSnapshot(t *testing.T) {
	m := newArchivingMachine(t)
	m.archiver.threshold = firstStepDivisor
	require.NoError(t, m.finishAndArchive(1))
	m.fail(errorfs.OpCreate, syscall.EIO)
	_, err := m.trySnapshot()
	require.ErrorIs(t, err, syscall.EIO)
	require.ErrorIs(t, <-m.fatals, syscall.EIO)
	list, err := m.stores.Snapshots.List()
	require.NoError(t, err)
	require.Empty(t, list)
}

func TestCleanupWaitsForSnapshotsAndReaders(t *testing.T) {
	m := newArchivingMachine(t)
	require.NoError(t, m.finishAndArchive(1))
	old, first := m.View(), m.snapshot()
	m.wait(1500)
	m.snapshot()
	m.archiver.cleanUp(t.Context())
	require.Equal(t, 1, m.rows(), "the older of the two snapshots needs the row")

	_, sending, err := pinnedSnapshots{m.stores.Snapshots, &m.archiver.pins}.Open(first)
	require.NoError(t, err)
	m.wait(1)
	m.snapshot()
	m.archiver.cleanUp(t.Context())
	require.Equal(t, 1, m.rows(), "a snapshot that is being sent needs the row")

	r := &Replica{machine: m.machine}
	require.NoError(t, r.ReadArchive(old, func(view *fsm.State) error {
		require.NoError(t, sending.Close())
		m.archiver.cleanUp(t.Context())
		return view.WriteSnapshot(io.Discard)
	}))
	m.archiver.cleanUp(t.Context())
	require.Zero(t, m.rows())

	require.NoError(t, r.ReadArchive(old, func(view *fsm.State) error {
		require.Equal(t, m.index, view.Index(), "a view from before the cleanup is replaced")
		return nil
	}))
	require.Empty(t, m.fatals)
}

func TestExpiredArchiveDataTriggersSnapshots(t *testing.T) {
	m := newArchivingMachine(t)
	require.NoError(t, errors.Join(m.finishAndArchive(1), m.finishAndArchive(2)))
	m.snapshot()
	require.False(t, m.archiver.wantsSnapshot())
	m.wait(1500)
	for range 2 {
		require.True(t, m.archiver.wantsSnapshot())
		m.wait(1)
		m.snapshot()
	}
	require.False(t, m.archiver.wantsSnapshot())
}

func TestFailedArchiveReadStopsTheStateMachine(t *testing.T) {
	m := newArchivingMachine(t)
	require.NoError(t, m.finishAndArchive(1))
	m.snapshot()
	m.start()
	before := m.View()
	m.fail(errorfs.OpFileReadAt, syscall.EIO)
	require.ErrorIs(t, m.apply(processEntry(1, nil)).err, errNotStored, "the outcome is unknown")
	require.ErrorIs(t, <-m.fatals, syscall.EIO)

	m.fault.Store(nil)
	require.ErrorIs(t, m.apply(&fsm.Entry{}).err, errNotStored)
	require.Same(t, before, m.View())
	_, err := m.Snapshot()
	require.Error(t, err)
	require.ErrorIs(t, (&Replica{machine: m.machine}).ReadArchive(before, func(view *fsm.State) error {
		view.Inbox().Get(messageKey(1))
		return nil
	}), ErrShuttingDown)
}

func TestSnapshotWithoutItsArchivedMessagesIsRejected(t *testing.T) {
	leader, follower := newArchivingMachine(t), newArchivingMachine(t)
	require.NoError(t, leader.finishAndArchive(1))
	id := leader.snapshot()
	open := func() io.Reader {
		_, content, err := leader.stores.Snapshots.Open(id)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, content.Close()) })
		return content
	}
	n, err := io.Copy(io.Discard, follower.archiver.guardSnapshot(open()))
	require.ErrorIs(t, err, errNotReceived)
	require.Zero(t, n)

	receiver := &Replica{machine: follower.machine, config: Config{Log: follower.log}}
	require.NoError(t, leader.stores.Archive.Send(ArchiveState(leader.View()), func(request []byte, _ int) ([]byte, error) {
		return receiver.ReceiveArchive(request)
	}))
	require.NoError(t, follower.Restore(io.NopCloser(follower.archiver.guardSnapshot(open()))))
	require.Equal(t, leader.View().Digest(), follower.View().Digest())
	require.Len(t, follower.archiver.scrubDue, 1)
	require.NoError(t, follower.archiver.scrub(t.Context()))
	require.NotZero(t, follower.archiveStats().Verified)
}

func TestBatchIsDiscardedWhenASnapshotReplacesTheState(t *testing.T) {
	m := newArchivingMachine(t)
	id := m.snapshot()
	m.apply(processEntry(1, nil))
	m.wait(1)
	view, restores := m.viewAndRestores()
	_, content, err := m.stores.Snapshots.Open(id)
	require.NoError(t, err)
	require.NoError(t, m.Restore(content))
	require.False(t, m.archiver.markArchived(view.Archivable(), restores))
	require.Zero(t, m.View().Inbox().Extent().Bound())
}

func TestStalledFlushDelaysEntriesOnlyWhenMemoryIsFull(t *testing.T) {
	m := newArchivingMachine(t)
	require.NoError(t, m.finishAndArchive(0))
	<-m.archiver.due
	m.apply(processEntry(1, nil))
	require.Equal(t, 1, m.View().Inbox().TailLen())
	m.wait(1)
	require.Len(t, m.archiver.due, 1, "the buffer is full")

	writing, flushed := make(chan struct{}, 1), make(chan error, 1)
	stall, resume := context.WithCancel(t.Context())
	defer resume()
	m.fault.Store(new(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate {
			signal(writing)
			<-stall.Done()
		}
		return nil
	}))
	go func() { flushed <- m.archiver.archiveBacklog(t.Context()) }()
	<-writing
	result := make([]byte, 1<<20-100)
	for n := 2; !m.archiver.behind(); n++ {
		e := processEntry(n, result)
		e.Time = m.View().Time() + 1
		m.apply(e)
		require.EqualValues(t, n, m.View().Inbox().Extent().Len())
		require.Less(t, n, 2*maxBacklogBytes>>20)
	}
	for n := range 3 { // on disk, being flushed, and buffered since
		_, found := m.View().Inbox().Get(messageKey(n))
		require.True(t, found, n)
	}
	woken := m.nextPublish()
	resume()
	require.NoError(t, <-flushed)
	select {
	case <-woken:
	default:
		t.Fatal("the flush would not have woken a waiting entry")
	}
}

func TestSlowArchiveDelaysApplyingEntries(t *testing.T) {
	m := newArchivingMachine(t)
	result := make([]byte, 1<<20-100)
	for n := 0; !m.archiver.behind(); n++ {
		e := processEntry(n, result)
		e.Time = m.View().Time() + 1
		m.apply(e)
		require.Less(t, n, 2*maxBacklogBytes>>20)
	}
	done := make(chan uint64)
	go func() {
		m.wait(1)
		done <- m.View().Inbox().Extent().Len()
	}()
	select {
	case <-done:
		t.Fatal("the entry did not wait")
	case <-time.After(50 * time.Millisecond):
	}
	require.NoError(t, m.archiver.archiveBacklog(t.Context()))
	require.Positive(t, <-done)
}

func TestEvictionGainsOnEntriesThatAreAppliedInBetween(t *testing.T) {
	m, next := newArchivingMachine(t), 0
	finish := func(records int) uint64 {
		for range records / 100 {
			var e fsm.Entry
			for range 100 {
				e.Items, next = append(e.Items, processEntry(next, nil).Items...), next+1
			}
			m.apply(&e)
			m.wait(1)
		}
		unarchived, _ := m.state.Inbox().Unarchived()
		return unarchived
	}
	e := eviction{unarchived: finish(6 * sliceRecords), rest: m.View().Archivable()}
	require.NoError(t, m.archiver.store.Buffer(m.View().ClusterID(), 0, e.rest, archive.BatchRecords))
	require.True(t, m.archiver.markSlice(&e))
	require.EqualValues(t, 5*sliceRecords, e.unarchived, "an idle node evicts one slice")
	finish(3 * sliceRecords / 2)
	require.True(t, m.archiver.markSlice(&e))
	require.Less(t, e.unarchived, uint64(5*sliceRecords))
	require.NotEmpty(t, e.rest)
}
