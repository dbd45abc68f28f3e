package service

import (
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/registry"
)

// These tests compare what each operation does with what the node assumes about it. They need no
// row for a new operation, so a developer who overlooks a rule cannot repeat the mistake here.

func TestOperationsChangeOnlyKeysThatNeedWritePermission(t *testing.T) {
	for _, o := range observeEveryOperation(t) {
		for _, key := range o.changedKeys() {
			if place, missing := o.placeWithoutNeed(access.Write, key); missing {
				t.Errorf("%s changes the key %q without write permission %s; require it in needsOf", o.text, key, place)
			}
		}
	}
}

func TestOperationsRevealOnlyKeysThatNeedReadPermission(t *testing.T) {
	for _, o := range observeEveryOperation(t) {
		for _, key := range o.revealedKeys() {
			if place, missing := o.placeWithoutNeed(access.Read, key); missing {
				t.Errorf("%s reveals the key %q without read permission %s; require it in needsOf", o.text, key, place)
			}
		}
	}
}

// A duplicate message gets the results of the first delivery, which another user may have sent.
func TestReplayedResultsRevealOnlyTheirSources(t *testing.T) {
	for _, o := range observeEveryOperation(t) {
		for _, key := range o.keysRevealedWithoutSource() {
			t.Errorf("the result of %s reveals the key %q to any user who sends a duplicate; "+
				"add the key in sourcesOf, in fsm/sources.go", o.text, key)
		}
	}
}

func TestOperationsThatReturnDataAreRejectedBeyondTheResponseBudget(t *testing.T) {
	readers := slices.DeleteFunc(observeEveryOperation(t), func(o observedOp) bool { return !o.returnsKeys() })
	require.NotEmpty(t, readers)
	var items []fsm.Item
	for _, o := range readers {
		items = append(items, unregisteredItem(transactionOf(o.op)))
	}

	for i, result := range applyBeyondResponseBudget(t, items) {
		if result.Code != registry.AnswersFull {
			t.Errorf("%s returns stored data, but runs although the entry's response budget is exhausted; "+
				"add it to returnsData, in fsm/budget.go", readers[i].text)
		}
	}
}

func TestOperationsThatStoreValuesAreRejectedOnFullDisks(t *testing.T) {
	for _, o := range observeEveryOperation(t) {
		rejected := addsData(transactionOf(o.op)) && addsData(messageOf(inbox.ScopeHTTP, o.op))
		if o.writesValue() && !rejected {
			t.Errorf("%s stores a value, but continues on a full disk; add it to storesValue", o.text)
		}
	}
}

// Otherwise a full disk would keep users from freeing space, or let their keys expire.
func TestOperationsThatOnlyDeleteOrSetExpiryContinueOnFullDisks(t *testing.T) {
	for _, o := range observeEveryOperation(t) {
		if !o.onlyDeletesOrSetsExpiry() {
			continue
		}
		if addsData(transactionOf(o.op)) {
			t.Errorf("%s stores no value, but is rejected on a full disk; remove it from storesValue", o.text)
		} else if addsData(messageOf(inbox.ScopeHTTP, o.op)) {
			t.Errorf("%s only deletes keys or sets their expiry, but is rejected on a full disk "+
				"if it has an Idempotency-Key; add it to the deletes in addsData", o.text)
		}
	}
}

// placeWithoutNeed finds a place in a command where the operation needs no permission for a key.
func (o observedOp) placeWithoutNeed(permission access.Permission, key string) (place string, found bool) {
	ops := []fsm.Op{o.op}
	commands := map[string]*fsm.Command{
		"in a then branch":  {Kind: fsm.Transaction, Txn: fsm.Txn{Then: ops}},
		"in an else branch": {Kind: fsm.Transaction, Txn: fsm.Txn{Else: ops}},
		"in a message":      messageOf(inbox.ScopeUser, o.op),
	}
	if o.isCommand {
		commands["as a single command"] = &fsm.Command{Kind: o.op.Kind, Op: o.op}
	}
	for _, place := range slices.Sorted(maps.Keys(commands)) {
		if !includesPermission(needsOf(commands[place]), permission, key) {
			return place, true
		}
	}
	return "", false
}

// includesPermission reports whether a user who meets all needs has a permission for a key.
func includesPermission(needs []access.Need, permission access.Permission, key string) bool {
	return slices.ContainsFunc(needs, func(need access.Need) bool {
		impliesPermission := need.Permission == permission || need.Permission == access.Write
		if need.Space != access.Keys || !impliesPermission {
			return false
		}
		if !need.Range {
			return key == need.Name
		}
		return key >= need.Name && (need.End == "" || key < need.End)
	})
}

// changedKeys returns the keys that the operation changed in any state.
func (o observedOp) changedKeys() (keys []string) {
	for _, seen := range o.observations {
		keys = append(keys, seen.changedKeys()...)
	}
	return sortedSet(keys)
}

// contrast is a pair of observations whose initial states differ in only one key. Any other
// difference between them reveals something about that key.
type contrast struct {
	key           string
	first, second observation
}

// contrasts returns each pair in both orders.
func (o observedOp) contrasts() (all []contrast) {
	for _, first := range o.observations {
		for _, second := range o.observations {
			if keys := differingKeys(first.before, second.before); len(keys) == 1 {
				all = append(all, contrast{keys[0], first, second})
			}
		}
	}
	return all
}

// revealedKeys returns the keys on which the response depends, or the new content of another key.
func (o observedOp) revealedKeys() (keys []string) {
	for _, c := range o.contrasts() {
		isOtherKey := func(key string) bool { return key != c.key }
		affectsResponse := !reflect.DeepEqual(c.first.response, c.second.response)
		affectsOtherKey := slices.ContainsFunc(differingKeys(c.first.after, c.second.after), isOtherKey)
		if affectsResponse || affectsOtherKey {
			keys = append(keys, c.key)
		}
	}
	return sortedSet(keys)
}

// keysRevealedWithoutSource returns the keys on which a stored result depends, although a replay
// requires no permission for them.
func (o observedOp) keysRevealedWithoutSource() (keys []string) {
	for _, c := range o.contrasts() {
		bothStored := c.first.succeeded() && c.second.succeeded()
		affectsResult := !reflect.DeepEqual(c.first.response.Ops, c.second.response.Ops)
		// Omit the results, because needsToSee infers sources from them only if no other operation
		// of the transaction has a source.
		needs := needsToSee(&fsm.Response{Sources: c.first.response.Sources})
		if bothStored && affectsResult && !includesPermission(needs, access.Read, c.key) {
			keys = append(keys, c.key)
		}
	}
	return sortedSet(keys)
}

func sortedSet(keys []string) []string {
	slices.Sort(keys)
	return slices.Compact(keys)
}

// returnsKeys reports whether the operation's result contained a stored key or value in any state.
func (o observedOp) returnsKeys() bool {
	return slices.ContainsFunc(o.observations, func(seen observation) bool {
		return seen.succeeded() && len(seen.response.Ops[0].Keys) > 0
	})
}

// writtenKeys returns the keys that got a new revision in any state, which excludes deleted keys
// and those that only got another expiry.
func (o observedOp) writtenKeys() (keys []string) {
	for _, seen := range o.observations {
		for key, kv := range seen.after {
			if kv.ModRevision != seen.before[key].ModRevision {
				keys = append(keys, key)
			}
		}
	}
	return keys
}

// writesValue ignores the keys in a lock's queue, because locks continue on a full disk.
func (o observedOp) writesValue() bool {
	queuePrefix, _ := fsm.LockRange(o.op.Key)
	return slices.ContainsFunc(o.writtenKeys(), func(key string) bool { return !strings.HasPrefix(key, queuePrefix) })
}

func (o observedOp) onlyDeletesOrSetsExpiry() bool {
	return len(o.changedKeys()) > 0 && len(o.writtenKeys()) == 0
}

// applyBeyondResponseBudget applies items at the end of an entry whose earlier reads have exhausted
// its response budget, and returns the results of those items.
func applyBeyondResponseBudget(t *testing.T, items []fsm.Item) []fsm.Result {
	const valueBytes, reads = 1_000_000, 20
	state := newTestState(t)
	state.runTxn(fsm.Op{Kind: fsm.Put, Key: []byte("large"), Value: make([]byte, valueBytes)})
	read := unregisteredItem(transactionOf(fsm.Op{Kind: fsm.Get, Key: []byte("large")}))

	results := state.apply(append(slices.Repeat([]fsm.Item{read}, reads), items...)...)
	require.Equal(t, registry.AnswersFull, results[reads-1].Code, "the reads must exhaust the budget")
	return results[reads:]
}
