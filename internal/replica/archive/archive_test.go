package archive

import (
	"bytes"
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func (f *fixture) clean() {
	require.NoError(f.t, f.store.Clean(context.Background(), stateOf(f.state.Copy())))
}

func (f *fixture) status(consumer, message string) inbox.Status {
	a, err := f.redeliver(consumer, message)
	require.NoError(f.t, err)
	return a.Status
}

func (f *fixture) expireOverdue() {
	for f.state.Overdue() {
		f.after(0)
	}
}

func TestCleanupRemovesResultsAndThenRows(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t))
	f.after(0, declare("c", 1000, 100))
	f.fill(0, 50)
	_, withResults := stored(t, f.store, rowTag)
	f.after(100)
	f.clean()
	rows, withoutResults := stored(t, f.store, rowTag)
	require.Equal(t, 50, rows)
	require.LessOrEqual(t, withoutResults, withResults-50*len(messageName(0)))
	require.Equal(t, inbox.DuplicateResultGone, f.status("c", messageName(3)))
	require.NoError(t, f.reopen())
	require.Equal(t, markers{{Name: "c"}: f.state.Inbox().Extent().Bound()}, f.store.catalog.list()[0].stripped, "a restart does not read the rows again")

	f.after(900)
	f.clean()
	for _, tag := range []byte{rowTag, indexTag, markerTag} {
		keys, _ := stored(t, f.store, tag)
		require.Zero(t, keys)
	}
	require.Equal(t, inbox.Processed, f.status("c", messageName(3)))
}

// A consumer must not be deleted while it has archived records. Without the consumer's retention
// settings, those records would expire immediately.
func TestFullyArchivedConsumerKeepsItsRetention(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t), fsm.Change{Setting: fsm.InboxRetention, Value: 1000})
	f.fill(0, 1)
	f.after(500)
	f.fill(1, 2)
	f.after(600)
	require.EqualValues(t, 1, f.state.Inbox().Stats().Records)
	require.EqualValues(t, 1, f.state.Inbox().Stats().Consumers)
	require.Equal(t, inbox.Duplicate, f.status("c", messageName(1)))
	f.after(500)
	require.Zero(t, f.state.Inbox().Stats().Consumers)
}

// The leader's cluster time does not advance, and each result is almost 1 MiB.
func TestLargeResultsAreArchivedWhileTimeIsFrozen(t *testing.T) {
	t.Parallel()
	const messages = 40
	f := newFixture(t, newFS(t))
	f.after(0, declare("c", 100, 100))
	result := bytes.Repeat([]byte{7}, 1<<20-100)
	for i := range messages {
		f.applyEntry(&fsm.Entry{Items: []fsm.Item{process("c", messageName(i), result)}})
		if f.state.ArchivableBytes() > 0 {
			f.archive()
		}
		_, inMemory := f.state.Inbox().Unarchived()
		require.Less(t, inMemory, uint64(18<<20))
	}
	require.EqualValues(t, 2, f.state.Time())
	a, err := f.redeliver("c", messageName(0))
	require.NoError(t, err)
	require.True(t, bytes.Equal(result, a.Result))

	f.after(200)
	require.EqualValues(t, messages-8, f.state.Inbox().Stats().Records, "one entry removes 8 MiB")
	f.expireOverdue()
	require.Zero(t, f.state.Inbox().Stats().Bytes)
}

func TestArchiveHandlesManyConsumers(t *testing.T) {
	t.Parallel()
	manyConsumers(t, 500)
}

func TestArchiveHandlesAsManyConsumersAsDefaultQuotaAllows(t *testing.T) {
	slow.FullOnly(t)
	t.Parallel()
	manyConsumers(t, 100_000)
}

func manyConsumers(t *testing.T, n int) {
	f := newFixture(t, newFS(t), fsm.Change{Setting: fsm.InboxRetention, Value: 1000})
	for _, message := range []string{"first", "second"} {
		var items []fsm.Item
		for i := range n {
			items = append(items, process(fmt.Sprint("consumer-", i), message, nil))
		}
		f.after(400, items...)
		f.after(1)
		f.archive()
	}
	require.Less(t, len(filesIn(t, f.fs, ".sst")), 40, "quiet queues share tables")

	follower := newFixture(t, newFS(t))
	require.NoError(t, f.store.Send(stateOf(f.state), func(request []byte, _ int) ([]byte, error) {
		response, _, err := follower.store.Receive(stateOf(follower.state), request)
		return response, err
	}))
	var snapshot bytes.Buffer
	require.NoError(t, f.state.WriteLocalSnapshot(&snapshot))
	var err error
	follower.state, err = fsm.ReadLocalSnapshot(&snapshot)
	require.NoError(t, err)
	require.NoError(t, follower.reopen())

	follower.after(700)
	follower.expireOverdue()
	follower.clean()
	rows, _ := stored(t, follower.store, rowTag)
	require.Equal(t, n, rows)
	require.NoError(t, follower.store.Scrub(follower.state.Inbox().Extent(), noPause))
	require.Equal(t, inbox.Processed, follower.status("consumer-77", "first"))
	require.Equal(t, inbox.Duplicate, follower.status("consumer-77", "second"))
}

func TestCleanupRemovesMoreThanOneBatch(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	const messages = 2*BatchRecords + 30_000
	f := newFixture(t, newFS(t), fsm.Change{Setting: fsm.RemovalsPerEntry, Value: 100_000})
	f.after(0, declare("c", 1000, 500))
	for i := 0; i < messages; i += 10_000 {
		f.fill(i, i+10_000)
	}
	_, withResults := stored(t, f.store, rowTag)
	f.after(500)
	f.expireOverdue()
	f.clean()
	_, withoutResults := stored(t, f.store, rowTag)
	require.LessOrEqual(t, withoutResults, withResults-messages*len(messageName(0)))
	f.after(500)
	f.expireOverdue()
	f.clean()
	for _, tag := range []byte{rowTag, indexTag} {
		keys, _ := stored(t, f.store, tag)
		require.Zero(t, keys)
	}
}

func TestTransferResumesAfterARestartAndWithALaterSnapshot(t *testing.T) {
	t.Parallel()
	leader, follower := newFixture(t, newFS(t)), newFixture(t, newFS(t))
	leader.store.options.ChunkBytes = 500
	leader.fill(0, 100)
	received := 0
	send := func(limit int) error {
		return leader.store.Send(stateOf(leader.state), func(request []byte, _ int) ([]byte, error) {
			if received >= limit {
				return nil, context.Canceled
			}
			response, n, err := follower.store.Receive(stateOf(follower.state), request)
			received += n
			return response, err
		})
	}
	require.ErrorIs(t, send(50), context.Canceled)
	require.False(t, follower.store.Covers(stateOf(follower.state), stateOf(leader.state)))
	require.NoError(t, follower.reopen())
	leader.fill(100, 120)
	require.NoError(t, send(1000))
	require.Equal(t, 120, received, "no record is sent twice")
	require.True(t, follower.store.Covers(stateOf(follower.state), stateOf(leader.state)))
}

func TestTransferRejectsCorruptChunksAndOtherClusters(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t))
	request := (&chunk{cluster: testCluster, index: 9, bound: 5}).encode()
	_, _, err := f.store.Receive(stateOf(f.state), request)
	require.NoError(t, err)
	request[20] ^= 1
	for _, bad := range [][]byte{request, nil, (&chunk{cluster: [16]byte{9}, index: 9, bound: 5}).encode()} {
		_, _, err = f.store.Receive(stateOf(f.state), bad)
		require.ErrorIs(t, err, errBadTransfer)
	}
	require.NoError(t, f.store.Err())
}

func FuzzDecodeChunk(f *testing.F) {
	source := newFixture(f, newFS(f))
	source.fill(0, 3)
	c := chunk{wanted: progress{to: source.state.Time()}}
	require.NoError(f, c.fill(source.store, source.state.Inbox().Extent(), defaultChunkBytes))
	content, _ := cutChecksum(c.encode())
	f.Add(content)
	f.Fuzz(func(t *testing.T, content []byte) {
		c, records, err := decodeChunk(appendChecksum(bytes.Clone(content)))
		if err != nil {
			return
		}
		for _, r := range records {
			c.add(r)
		}
		require.Equal(t, appendChecksum(bytes.Clone(content)), c.encode())
	})
}
