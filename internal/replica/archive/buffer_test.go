package archive

import (
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
)

// finish finishes the messages in [from, to) of the consumer "c".
func (f *fixture) finish(from, to int) {
	var items []fsm.Item
	for i := from; i < to; i++ {
		items = append(items, process("c", messageName(i), []byte(messageName(i))))
	}
	f.after(1, items...)
	f.after(1)
}

// buffer passes the finished messages to the buffer, and returns them.
func (f *fixture) buffer(maxRecords uint64) []*inbox.Record {
	batch := f.state.Copy().Archivable()
	require.NoError(f.t, f.store.Buffer(testCluster, f.state.Inbox().Extent().Bound(), batch, maxRecords))
	return batch
}

// startTail passes the finished messages to the buffer, and lets later ones follow through the tail.
func (f *fixture) startTail(maxRecords uint64) {
	f.state.MarkArchived(f.buffer(maxRecords))
	f.state.StartTail(func(from uint64, batch []*inbox.Record) bool { return f.store.Append(testCluster, from, batch) })
}

// requireMessages checks that lookups and scans find the first n messages.
func (f *fixture) requireMessages(n int) {
	for i := range n {
		a, err := f.redeliver("c", messageName(i))
		require.NoError(f.t, err)
		require.Equal(f.t, inbox.Duplicate, a.Status, i)
	}
	require.NoError(f.t, f.store.Scrub(f.state.Inbox().Extent(), noPause))
}

func (f *fixture) receiveFrom(leader *fixture) {
	require.NoError(f.t, leader.store.Send(stateOf(leader.state), func(request []byte, _ int) ([]byte, error) {
		response, _, err := f.store.Receive(stateOf(f.state), request)
		return response, err
	}))
}

func (f *fixture) install(leader *fixture) {
	require.True(f.t, f.store.Covers(stateOf(f.state), stateOf(leader.state)))
	f.state = leader.state.Copy()
	f.state.UseArchive(f.store)
}

func TestBufferIsWrittenAsOneBatch(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t))
	for i, onDisk := range []int{0, 0, 30, 30} {
		f.finish(10*i, 10*i+10)
		f.state.MarkArchived(f.buffer(25))
		f.requireMessages(10*i + 10)
		rows, _ := stored(t, f.store, rowTag)
		require.Equal(t, onDisk, rows)
		require.EqualValues(t, 10*i+10-onDisk, f.store.Buffered(f.state.Inbox().Extent()).Records)
	}
}

// The leader sends only what the follower's state lacks, so the follower must store the rest
// itself.
func TestBufferedRecordsSurviveARestartAfterATransfer(t *testing.T) {
	t.Parallel()
	for name, missed := range map[string]int{"with records": 10, "without records": 0} {
		t.Run(name, func(t *testing.T) {
			leader, follower := newFixture(t, newFS(t)), newFixture(t, newFS(t))
			leader.finish(0, 10)
			follower.finish(0, 10)
			follower.state.MarkArchived(follower.buffer(100))
			leader.fill(10, 10+missed)
			if missed > 0 {
				follower.receiveFrom(leader)
				require.NoError(t, follower.reopen())
			}
			follower.install(leader)
			require.NoError(t, follower.reopen())
			follower.requireMessages(10 + missed)
		})
	}
}

func TestBufferFromAReplacedStateHidesNoRecords(t *testing.T) {
	t.Parallel()
	leader, follower := newFixture(t, newFS(t)), newFixture(t, newFS(t))
	leader.finish(0, 10)
	follower.finish(0, 10)
	follower.buffer(100) // the snapshot arrives before the batch is marked as archived
	leader.fill(10, 20)
	follower.receiveFrom(leader)
	follower.install(leader)
	require.NotZero(t, follower.store.Buffered(follower.state.Inbox().Extent()))
	follower.requireMessages(20)

	follower.finish(20, 30)
	follower.state.MarkArchived(follower.buffer(100))
	follower.requireMessages(30)
}

func TestBufferFromAReplacedStateRestoresNoResults(t *testing.T) {
	t.Parallel()
	leader, follower := newFixture(t, newFS(t)), newFixture(t, newFS(t))
	for _, f := range []*fixture{leader, follower} {
		f.after(1, declare("c", 100_000, 1000))
		f.finish(0, 10)
	}
	follower.buffer(100)
	leader.after(2000)
	leader.archive()
	follower.receiveFrom(leader)
	follower.install(leader)
	require.NoError(t, follower.store.Clean(t.Context(), stateOf(follower.state)))
	require.NoError(t, follower.store.Flush(follower.state.Inbox().Extent()))
	_, want := stored(t, leader.store, rowTag)
	_, got := stored(t, follower.store, rowTag)
	require.Equal(t, want, got)
}

func TestRepeatedBatchHidesNoRecordsFromAnOlderState(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t), fsm.Change{Setting: fsm.InboxRetention, Value: 1000})
	f.finish(0, 10)
	unarchived := f.state.Copy()
	f.archive()
	older := f.state
	f.state = unarchived // as in a snapshot from a node that had archived less
	f.after(2000)
	f.finish(10, 20)
	require.Len(t, f.buffer(100), 10, "the first messages have expired")
	f.state = older
	f.requireMessages(10)
}

func TestFlushOnAFullDiskCanBeRetried(t *testing.T) {
	t.Parallel()
	disk := newSmallDisk(t)
	f := newFixture(t, disk)
	f.finish(0, 10)
	f.state.MarkArchived(f.buffer(100))
	size := disk.size.Swap(0)
	require.ErrorContains(t, f.store.Flush(f.state.Inbox().Extent()), "free space")
	require.NoError(t, f.store.Err())
	f.requireMessages(10)

	disk.size.Store(size)
	require.NoError(t, f.store.Flush(f.state.Inbox().Extent()))
	require.NoError(t, f.reopen())
	f.requireMessages(10)
}

func TestBufferRejectsRecordsAfterAFailedFlush(t *testing.T) {
	t.Parallel()
	fs, inject := injectable(newFS(t))
	f := newFixture(t, fs)
	f.finish(0, 10)
	f.state.MarkArchived(f.buffer(100))
	f.finish(10, 20)
	live, batch := f.state.Inbox().Extent(), f.state.Copy().Archivable()
	inject.Store(new(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate {
			return syscall.EIO
		}
		return nil
	}))
	require.ErrorIs(t, f.store.Flush(live), syscall.EIO)
	inject.Store(nil)
	require.ErrorIs(t, f.store.Buffer(testCluster, live.Bound(), batch, 100), syscall.EIO)
}

func TestTailEndsWhenTheNodeBecomesQuiet(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t))
	f.finish(0, 30)
	f.startTail(100)
	for i, onDisk := range []int{31, 32, 32, 32} {
		f.finish(30+i, 31+i)
		require.NoError(t, f.store.Flush(f.state.Inbox().Extent()))
		rows, _ := stored(t, f.store, rowTag)
		require.Equal(t, onDisk, rows)
		f.requireMessages(31 + i)
	}
}

func TestRecordInTheTailKeepsTimeAdvancing(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t), fsm.Change{Setting: fsm.InboxRetention, Value: 1000})
	f.finish(0, 1)
	f.startTail(100)
	f.after(1000)
	require.False(t, f.state.Expirable())
	f.after(1, process("c", "last", nil))
	require.Equal(t, 1, f.state.Inbox().TailLen())
	require.True(t, f.state.Copy().Expirable())
	f.after(1000)
	require.Zero(t, f.state.Inbox().Stats().Records)
}

func TestTailCountsTowardsUsage(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t))
	f.finish(0, 1)
	inMemory := &fixture{t: t, state: f.state.Copy()}
	f.startTail(100)
	f.finish(1, 5)
	inMemory.finish(1, 5)
	c := inbox.ConsumerKey{Name: "c"}
	require.Equal(t, inMemory.state.Inbox().ConsumerUsage(c), f.state.Inbox().ConsumerUsage(c))
}

func TestExpiryRunsShareTheByteLimitOfAnEntry(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t), fsm.Change{Setting: fsm.InboxRetention, Value: 1000})
	for i := range 20 {
		f.after(1, process(consumers[i%2], messageName(i), make([]byte, 512<<10)))
	}
	f.after(1)
	inMemory := &fixture{t: t, state: f.state.Copy()}
	f.startTail(100)
	f.after(1000)
	inMemory.after(1000)
	require.True(t, f.state.Overdue())
	require.Equal(t, inMemory.state.Digest(), f.state.Digest())
}

func TestLargeFlushLeavesSpaceForTheLog(t *testing.T) {
	t.Parallel()
	disk := newSmallDisk(t)
	f := newFixture(t, disk)
	f.finishLarge(0, 6<<20/largeResult, "c")
	f.after(1)
	f.state.MarkArchived(f.buffer(100))
	live := f.state.Inbox().Extent()
	buffered := int64(f.store.Buffered(live).Bytes)
	disk.size.Store(buffered + 8<<20) // enough for the rows, but not for a log segment
	require.ErrorContains(t, f.store.Flush(live), "free space")
	require.NoError(t, f.store.Err())

	disk.size.Store(buffered + 40<<20)
	require.NoError(t, f.store.Flush(live))
	require.Zero(t, f.store.Buffered(live))
}
