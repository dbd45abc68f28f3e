package fsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/registry"
)

func batchOf(calls ...*Command) *Command {
	batch := &Command{Kind: ProcessBatch}
	for _, c := range calls {
		batch.Calls = append(batch.Calls, c.Encode())
	}
	return batch
}

// countingBatch returns a batch of n new messages that increment the key "count".
func countingBatch(prefix any, n int, more ...Op) *Command {
	calls := make([]*Command, n)
	for i := range calls {
		calls[i] = message(messageCall(inbox.Process, fmt.Sprint(prefix, "/", i), "x"), append(more, increment("count", 1))...)
	}
	return batchOf(calls...)
}

func event(key, entity string, sequence uint64, then ...Op) *Command {
	c := messageCall(inbox.Process, key, "x")
	c.Entity, c.Sequence = entity, sequence
	return message(c, then...)
}

func drawCalls(t *rapid.T) []*Command {
	return rapid.SliceOfN(rapid.Custom(func(t *rapid.T) *Command {
		c := event(fmt.Sprint(id(t)), rapid.SampledFrom([]string{"", "e", "f"}).Draw(t, "entity"), id(t)-1, op(t), op(t))
		c.Inbox.Fingerprint = rapid.SampledFrom([]string{"x", "x", "y"}).Draw(t, "content")
		return c
	}), 1, 8).Draw(t, "calls")
}

func countRun(a *Response) (n int) {
	for _, response := range a.Batch {
		n += min(len(response), 1)
	}
	return n
}

func TestBatchEqualsItsCallsSentSingly(t *testing.T) {
	slow.Property(t)
	rapid.Check(t, func(rt *rapid.T) {
		a, b := worldAt(t, batchLevel, Change{InboxRecords, 4}), worldAt(t, batchLevel, Change{InboxRecords, 4})
		for range 3 {
			calls, singly := drawCalls(rt), &Entry{}
			var want [][]byte
			for i, response := range a.run(batchOf(calls...)).Batch {
				if len(response) > 0 {
					want, singly.Items = append(want, response), append(singly.Items, unregisteredItem(calls[i]))
				}
			}
			require.NotEmpty(rt, want)
			for i, r := range b.apply(singly) {
				require.Equal(rt, r.Bytes, want[i])
			}
			require.Equal(rt, b.events(), a.events())
			require.Equal(rt, b.s.Digest(), a.s.Digest())
		}
	})
}

// Calls share a workspace. Whatever outlives a call must survive the calls after it.
func TestLaterCallsDoNotOverwriteEarlierResponses(t *testing.T) {
	w, plain := worldAt(t, batchLevel), worldAt(t, batchLevel)
	var calls []*Command
	var txns Entry
	for i, size := range []int{workspaceOps, 1, 0, workspaceOps + 1, 2, workspaceOps} {
		kinds := []Op{increment("n", 1), {Kind: Get, Key: []byte("n")}, put(fmt.Sprint(i), "v")}
		var ops []Op
		for j := range size {
			ops = append(ops, kinds[(i+j)%len(kinds)])
		}
		calls = append(calls, event(fmt.Sprint(i), "", 0, ops...))
		txns.Items = append(txns.Items, unregisteredItem(&Command{Kind: Transaction, Txn: Txn{Then: ops}}))
	}
	want, first := plain.apply(&txns), w.run(batchOf(calls...))
	require.Equal(t, plain.events(), w.events())
	for _, batch := range []*Response{first, w.run(batchOf(calls...))} { // the second holds stored responses
		for i := range want {
			got, err := DecodeResponse(batch.Batch[i])
			require.NoError(t, err)
			got.Inbox = nil
			original, err := want[i].Response()
			require.NoError(t, err)
			require.Equal(t, original.Encode(), got.Encode(), "call %d", i)
		}
	}
	require.Zero(t, *w.s.scratch.workspace, "the workspace must not keep the entry in memory")
	require.Nil(t, w.s.Copy().scratch.workspace, "a copy may apply entries in another goroutine")
}

func TestBatchSkipsAnEntityBehindAMessageThatNeedsARetry(t *testing.T) {
	unmet := event("first", "e", 5)
	unmet.Txn.Compares = []Compare{compareInteger("n", Equal, 1)}
	conflicting := event("done", "e", 5)
	conflicting.Inbox.Fingerprint = "y"
	for name, test := range map[string]struct {
		first  *Command
		blocks bool
	}{
		"failed": {event("first", "e", 5, incrementWithMin("n", -1, 0)), true}, "compare failed": {unmet, true},
		"in progress": {event("leased", "e", 5), true}, "processed": {event("first", "e", 5), false},
		"duplicate": {event("done", "e", 2), false}, "stale": {event("first", "e", 1), false}, "conflict": {conflicting, false},
	} {
		w := worldAt(t, batchLevel)
		w.run(event("done", "e", 2))
		w.run(message(messageCall(inbox.Begin, "leased", "x")))
		a := w.run(batchOf(test.first, event("next", "e", 6, put("next", "ran")), event("other", "f", 1, put("other", "ran"))))
		require.Equal(t, test.blocks, len(a.Batch[1]) == 0, name)
		require.Equal(t, test.blocks, w.value("next") == "-", name)
		require.Equal(t, "ran", w.value("other"), name)
	}
}

func TestBatchReportsEveryCommittedMessageAtTheResponseQuotas(t *testing.T) {
	w := worldAt(t, batchLevel, Change{ClientAnswerBytes, 64 * kib}, Change{TotalAnswerBytes, mib})
	w.run(opCommand(put("large", strings.Repeat("x", 900))))
	read := Op{Kind: Get, Key: []byte("large")}
	reported, rejected := countRun(w.run(countingBatch("unregistered", 100, read))), 0
	require.Less(t, reported, 100)
	for n := range uint64(20) { // together they exceed the total quota
		client := w.register(n)
		for seq, size := range []int{50, 50, inboxlimits.BatchMessages} {
			batch := countingBatch([]any{n, seq}, size, read)
			r := w.request(n, client, uint64(seq+1), 1, batch)
			if r.Outcome == registry.Applied {
				reported += countRun(responseOf(t, r))
				require.Equal(t, r.Bytes, w.request(n, client, uint64(seq+1), 1, batch).Bytes)
			} else {
				require.NotZero(t, seq, "the first outstanding request must not be rejected")
				rejected++
			}
			require.Equal(t, fmt.Sprint(reported), w.value("count"))
		}
	}
	require.Positive(t, rejected)
	require.Greater(t, w.s.clients.ResponseBytes(), uint64(mib))
}

func TestBatchesStayWithinTheEntrysResponseBudget(t *testing.T) {
	w := worldAt(t, batchLevel)
	w.run(opCommand(put("large", strings.Repeat("x", 200*kib))))
	e, reported, size := &Entry{}, 0, 0
	for i := range 100 {
		e.Items = append(e.Items, unregisteredItem(countingBatch(i, 20, Op{Kind: Get, Key: []byte("large")})))
	}
	for _, r := range w.apply(e) {
		reported, size = reported+countRun(responseOf(t, r)), size+len(r.Bytes)
	}
	require.InDelta(t, responseBudget-mib/2, size, mib/2)
	require.Equal(t, fmt.Sprint(reported), w.value("count"))
}

func TestBatchStopsBeforeItsResponseExceeds256KiB(t *testing.T) {
	w := worldAt(t, batchLevel)
	w.run(opCommand(put("large", strings.Repeat("x", 25*kib))))
	read := Op{Kind: Get, Key: []byte("large")}
	require.Equal(t, 10, countRun(w.run(countingBatch("unregistered", 20, read))))
	require.Equal(t, 10, countRun(responseOf(t, w.request(0, w.register(0), 1, 1, countingBatch("registered", 20, read)))))
	require.Equal(t, "20", w.value("count"))
}

func TestBatchStopsOnceItHasHandledManyLargeValues(t *testing.T) {
	key := []byte("large")
	read := Op{Kind: Get, Key: key}
	// The messages that read all fail, so every response is small.
	for _, ops := range [][]Op{{{Kind: Append, Key: key, Value: []byte("x")}}, {read}, {read, increment("large", 1)}} {
		w := worldAt(t, batchLevel, Change{InboxResultBytes, 64 * kib})
		w.run(opCommand(put("large", strings.Repeat("x", mib/2))))
		for round := range 2 {
			a := w.run(countingBatch(round, 50, ops...))
			require.Len(t, a.Batch, 50)
			require.Equal(t, 16, countRun(a))
		}
		require.Equal(t, map[Kind]string{Append: "32", Get: "-"}[ops[0].Kind], w.value("count"))
	}
}

func TestInvalidBatchHasNoEffect(t *testing.T) {
	valid := event("m", "", 0, increment("count", 1))
	for name, test := range map[string]struct {
		level uint64
		batch *Command
		want  Failure
	}{
		"level 4":   {4, batchOf(valid), UnknownCommand},
		"empty":     {5, batchOf(), InvalidCommand},
		"nested":    {5, batchOf(valid, batchOf(valid)), InvalidCommand},
		"plain put": {5, batchOf(valid, opCommand(put("k", "v"))), InvalidCommand},
		"begin":     {7, batchOf(valid, beginBy(1, "n", "")), InvalidCommand},
		"complete":  {7, batchOf(valid, completeWith(1, "n")), InvalidCommand},
		"extend":    {8, batchOf(valid, message(messageCall(inbox.Extend, "n", ""))), InvalidCommand},
		"too many":  {5, countingBatch("", inboxlimits.BatchMessages+1), InvalidCommand},
		"too large": {5, countingBatch("", 4, put("k", strings.Repeat("x", mib/2))), CommandTooLarge},
	} {
		w := worldAt(t, test.level)
		require.Equal(t, test.want, w.run(test.batch).Failure, name)
		require.Equal(t, "-", w.value("count"), name)
	}
}

func TestRemovalBudgetGrowsWithTheMessagesOfAnEntry(t *testing.T) {
	singly := &Entry{Items: slices.Repeat([]Item{unregisteredItem(event("m", "", 0))}, 250)}
	for _, test := range []struct {
		level   uint64
		entry   *Entry
		removed uint64
	}{{4, singly, 2}, {5, singly, 6}, {5, &Entry{Items: []Item{unregisteredItem(countingBatch("", 250))}}, 6}, {5, &Entry{}, 2}} {
		w := worldAt(t, test.level, Change{RemovalsPerEntry, 2})
		backlogs["keys"](w)
		w.time += second
		w.apply(test.entry)
		require.Equal(t, test.removed, w.s.expired[kindKey])
	}
}

func TestMessageKeysIncludeThoseOfBatches(t *testing.T) {
	a, b, c := event("a", "", 0), beginBy(1, "b", ""), completeWith(1, "c")
	e := &Entry{Items: []Item{unregisteredItem(batchOf(a, b, c))}}
	require.Equal(t, []inbox.Key{a.Inbox.Key, b.Inbox.Key, c.Inbox.Key}, MessageKeys(e.Encode(nil)))
}

func beginBy(owner byte, key, entity string) *Command {
	c := messageCall(inbox.Begin, key, "x")
	c.Owner[0] = owner
	if entity != "" {
		c.Entity, c.Sequence = entity, uint64(key[0])
	}
	return message(c)
}

func completeWith(fence uint64, key string, then ...Op) *Command {
	c := messageCall(inbox.Complete, key, "")
	c.Fence = fence
	return message(c, then...)
}

// statusesOf returns the status of each call of a batch, or 0 for a call that did not run.
func statusesOf(t testing.TB, batch *Response) []inbox.Status {
	statuses := make([]inbox.Status, len(batch.Batch))
	for i, encoded := range batch.Batch {
		if len(encoded) > 0 {
			response, err := DecodeResponse(encoded)
			require.NoError(t, err)
			statuses[i] = response.Inbox.Status
		}
	}
	return statuses
}

func TestBatchGrantsAMessageAndAnEntityOnce(t *testing.T) {
	w, count := worldAt(t, leaseBatchLevel), increment("count", 1)
	begins := batchOf(beginBy(1, "a", ""), beginBy(2, "a", ""), beginBy(3, "b", "e"), beginBy(4, "c", "e"))
	require.EqualValues(t, leaseBatchLevel, begins.Level())
	require.Equal(t, []inbox.Status{inbox.Granted, inbox.InProgressMessage, inbox.Granted, 0}, statusesOf(t, w.run(begins)))

	completes := batchOf(completeWith(2, "a", count), completeWith(1, "a", count), completeWith(1, "a", count))
	require.EqualValues(t, leaseBatchLevel, completes.Level())
	require.Equal(t, []inbox.Status{inbox.Fenced, inbox.Processed, inbox.Duplicate}, statusesOf(t, w.run(completes)))
	require.Equal(t, "1", w.value("count"))
}

// Nodes of level 7 cannot read such a batch, so they do not count its calls.
func TestBatchOfALaterLevelDoesNotRaiseTheRemovalBudget(t *testing.T) {
	begins := slices.Repeat([]*Command{beginBy(1, "m", "")}, 250)
	e := &Entry{Items: []Item{unregisteredItem(batchOf(begins...))}}
	for level, budget := range map[uint64]uint64{leaseBatchLevel - 1: 2, leaseBatchLevel: 6} {
		require.Equal(t, budget, worldAt(t, level, Change{RemovalsPerEntry, 2}).s.scaledBudget(e))
	}
}
