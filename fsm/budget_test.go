package fsm

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/registry"
)

// largeReads is the number of 1 MB responses in the entries below.
const largeReads = 50

var readLarge = []Op{increment("n", 1), {Kind: Get, Key: []byte("large")}}

func unregisteredItem(c *Command) Item { return Item{Kind: ItemUnregistered, Command: c.Encode()} }

// largeCallers maps each kind of caller to a function that builds the i-th command with a large
// response.
var largeCallers = map[string]func(client, i uint64) Item{
	"unregistered": func(_, _ uint64) Item {
		return unregisteredItem(&Command{Kind: Transaction, Txn: Txn{Else: readLarge,
			Compares: []Compare{{Key: []byte("large"), Target: TargetExists, Relation: Equal}}}})
	},
	"registered": func(client, i uint64) Item {
		c := Command{Kind: Transaction, Txn: Txn{Then: readLarge}}
		q := Request{Seq: i + 1, Progress: registry.Progress{First: i + 1}, Salt: []byte("saltsalt"), Command: c.Encode()}
		return Item{Kind: ItemGroup, Group: Group{Client: client, Verifier: verifierOf(1), Requests: []Request{q}}}
	},
	"messages": func(_, i uint64) Item {
		return unregisteredItem(message(messageCall(inbox.Process, fmt.Sprint(i), "x"), readLarge...))
	},
	"duplicates": func(_, _ uint64) Item {
		return unregisteredItem(message(messageCall(inbox.Process, "m", "x"), readLarge...))
	},
}

// applyLargeReads applies one entry with many large responses and checks the invariants that hold
// at every feature level.
func applyLargeReads(t *testing.T, level uint64, caller string) (*world, []Item, []Result) {
	w := newWorld(t)
	w.s.raiseLevel(level)
	client := w.register(1)
	w.run(opCommand(put("large", strings.Repeat("x", 1e6))))
	var items []Item
	for i := range uint64(largeReads) {
		items = append(items, largeCallers[caller](client, i))
	}
	results := w.apply(&Entry{Items: append(items, unregisteredItem(opCommand(increment("small", 7))))})
	held := 0
	for _, r := range results {
		held += len(r.Bytes)
		if r.decoded != nil {
			held += len(r.Bytes)
		}
	}
	require.Less(t, held, 34*mib)
	require.EqualValues(t, 7, responseOf(t, results[largeReads]).Ops[0].Number, "small writes are unaffected")
	return w, items, results[:largeReads]
}

func TestEntryRejectsReadsBeyondItsResponseBudget(t *testing.T) {
	for caller := range largeCallers {
		t.Run(caller, func(t *testing.T) {
			w, items, results := applyLargeReads(t, 3, caller)
			require.Less(t, len(snapshotOf(t, w.s)), 20*mib, "recorded results count against the budget")
			for i, r := range results {
				if r.Outcome == registry.Refused {
					r = w.apply(&Entry{Items: items[i : i+1]})[0]
				}
				require.Len(t, responseOf(t, r).Ops[1].Keys[0].Value, 1e6)
			}
			requireEachRanOnce(t, w, caller)
		})
	}
}

func TestEarlierLevelsRunEveryCommandAndDropResponses(t *testing.T) {
	for caller := range largeCallers {
		t.Run(caller, func(t *testing.T) {
			w, items, results := applyLargeReads(t, 2, caller)
			last := results[largeReads-1]
			require.Equal(t, []any{registry.AnswerGone, registry.Applied}, []any{last.Code, last.Outcome})
			require.Equal(t, caller != "unregistered", last.Retry)
			if caller != "unregistered" {
				again := w.apply(&Entry{Items: items[largeReads-1:]})[0]
				require.Len(t, responseOf(t, again).Ops[1].Keys[0].Value, 1e6)
			}
			requireEachRanOnce(t, w, caller)
		})
	}
}

func requireEachRanOnce(t *testing.T, w *world, caller string) {
	want := largeReads
	if caller == "duplicates" {
		want = 1
	}
	require.Equal(t, fmt.Sprint(want), w.value("n"))
}

func TestRetryIsReplayedEvenIfResponseBudgetIsExhausted(t *testing.T) {
	w := newWorld(t)
	w.s.raiseLevel(budgetLevel)
	w.run(opCommand(put("large", strings.Repeat("x", 1e6))))
	items := []Item{largeCallers["registered"](w.register(1), 0)}
	for range 20 {
		items = append(items, largeCallers["unregistered"](0, 0))
	}
	results := w.apply(&Entry{Items: append(items, items[0])})
	require.Equal(t, registry.Refused, results[20].Outcome)
	require.True(t, results[21].Replayed, "limits come after the duplicate check")
}
