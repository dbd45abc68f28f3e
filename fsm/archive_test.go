package fsm

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

func worldAtLevel3(t *testing.T, changes ...Change) *world {
	w := newWorld(t)
	w.apply(&Entry{NewLevel: archiveLevel})
	require.Equal(t, NoFailure, w.run(&Command{Kind: SetSettings, Changes: changes}).Failure)
	return w
}

func processFor(scope inbox.Scope, consumer, key string, resultBytes int) *Command {
	c := messageCall(inbox.Process, key, "")
	c.Scope, c.Name, c.Result = scope, consumer, make([]byte, resultBytes)
	return message(c)
}

func requireFull(t *testing.T, a *Response, setting string) {
	t.Helper()
	require.Equal(t, InboxFailure+Failure(inbox.Full), a.Failure)
	require.Equal(t, setting, a.Detail)
}

func TestFullConsumerQuotaDoesNotBlockOtherConsumers(t *testing.T) {
	const resultBytes = 1000
	for _, x := range []struct {
		change  Change
		scope   inbox.Scope
		hog     [2]string // the consumers that fill the quota
		blocked string
	}{
		{Change{InboxConsumerRecords, 2}, inbox.ScopeUser, [2]string{"hog", "hog"}, "hog"},
		{Change{InboxConsumerBytes, 3 * resultBytes}, inbox.ScopeUser, [2]string{"hog", "hog"}, "hog"},
		{Change{HTTPKeyRecords, 2}, inbox.ScopeHTTP, [2]string{"\x00PUT", "\x00POST"}, "\x00DELETE"},
		{Change{HTTPKeyBytes, 3 * resultBytes}, inbox.ScopeHTTP, [2]string{"\x00PUT", "\x00POST"}, "\x00DELETE"},
	} {
		name := settingInfos[x.change.Setting].Name
		t.Run(name, func(t *testing.T) {
			w := worldAtLevel3(t, x.change)
			for i, consumer := range x.hog {
				require.Equal(t, inbox.Processed, w.run(processFor(x.scope, consumer, fmt.Sprint(i), resultBytes)).Inbox.Status)
			}
			w.s = restored(t, snapshotOf(t, w.s))
			requireFull(t, w.run(processFor(x.scope, x.blocked, "new", resultBytes)), name)
			require.Equal(t, inbox.Duplicate, w.run(processFor(x.scope, x.hog[0], "0", resultBytes)).Inbox.Status)
			require.Equal(t, inbox.Processed, w.run(processFor(inbox.ScopeUser, "other", "new", resultBytes)).Inbox.Status)
		})
	}
}

func TestMemoryQuotaExcludesFinishedMessages(t *testing.T) {
	w := worldAtLevel3(t, Change{InboxMemoryBytes, mib})
	begin := func(i int) *Response { return w.run(message(messageCall(inbox.Begin, fmt.Sprintf("%04000d", i), ""))) }
	first, open := begin(0), 1
	for ; begin(open).Failure == NoFailure; open++ {
		require.LessOrEqual(t, w.s.Inbox().MemoryBytes(), uint64(mib))
	}
	requireFull(t, begin(open), "inbox_memory_bytes")
	require.Equal(t, inbox.Processed, w.run(processFor(inbox.ScopeUser, "payments", "finished at once", 500*kib)).Inbox.Status)

	complete := messageCall(inbox.Complete, fmt.Sprintf("%04000d", 0), "")
	complete.Fence, complete.Result = first.Inbox.Fence, make([]byte, 500*kib)
	require.Equal(t, inbox.Processed, w.run(message(complete)).Inbox.Status)
	require.Equal(t, inbox.Granted, begin(open).Inbox.Status)
}

func TestArchivingRequiresFeatureLevel3(t *testing.T) {
	w := newWorld(t, Change{InboxRetention, 1000})
	w.apply(&Entry{NewLevel: 2})
	require.Equal(t, InvalidSetting, w.run(&Command{Kind: SetSettings, Changes: []Change{{HTTPKeyRecords, 1}}}).Failure)
	for i := range 20 {
		w.run(processFor(inbox.ScopeUser, "c", fmt.Sprint(i), mib-100))
	}
	require.Zero(t, w.s.Time(), "time stays frozen")
	w.time = 1
	w.apply(&Entry{})
	require.Empty(t, w.s.Archivable())
	require.Zero(t, w.s.ArchivableBytes())
	var local bytes.Buffer
	require.NoError(t, w.s.WriteLocalSnapshot(&local))
	require.True(t, bytes.Equal(snapshotOf(t, w.s), local.Bytes()), "older versions can read the snapshot")

	raised := &world{t: t, s: w.s.Copy(), time: w.time}
	raised.apply(&Entry{NewLevel: archiveLevel})
	require.Len(t, raised.s.Archivable(), 20)

	w.time = 1000
	w.apply(&Entry{})
	require.Zero(t, w.s.Inbox().Stats().Records, "one entry removes more than 8 MiB")
}

func TestLocalSnapshotCannotBeReadWithoutArchive(t *testing.T) {
	w := worldAtLevel3(t)
	w.run(processFor(inbox.ScopeUser, "c", "m", 1))
	w.time = 1
	w.apply(&Entry{})
	w.s.MarkArchived(w.s.Archivable())
	var local bytes.Buffer
	require.NoError(t, w.s.WriteLocalSnapshot(&local))
	_, err := ReadSnapshot(bytes.NewReader(local.Bytes()))
	require.ErrorIs(t, err, errNeedsArchive)
	_, err = ReadContents(bytes.NewReader(local.Bytes()))
	require.ErrorIs(t, err, errNeedsArchive)
	back, err := ReadLocalSnapshot(&local)
	require.NoError(t, err)
	require.Equal(t, w.s.Inbox().Stats(), back.Inbox().Stats())
}

func TestMessageKeysAreExtractedFromLogEntry(t *testing.T) {
	a, b := processFor(inbox.ScopeUser, "c", "a", 1), processFor(inbox.ScopeHTTP, "\x00PUT", "b", 1)
	e := Entry{Items: []Item{
		{Kind: ItemUnregistered, Command: a.Encode()},
		{Kind: ItemUnregistered, Command: opCommand(put("k", "v")).Encode()},
		{Kind: ItemGroup, Group: Group{Requests: []Request{{Cancel: true}, {Command: b.Encode()}}}},
	}}
	require.Equal(t, []inbox.Key{a.Inbox.Key, b.Inbox.Key}, MessageKeys(e.Encode(nil)))
}

// The initial members of a cluster may run different versions, and may compare or exchange the
// state before genesis.
func TestDigestOfEmptyStateIsUnchangedSinceLevel2(t *testing.T) {
	require.Equal(t, uint64(0xcdf236850b441a2e), New().Digest())
}
