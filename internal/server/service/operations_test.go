package service

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/prototext"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/fairqueue"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// operation describes one form of a member of Op. Its fields are what several functions decide
// with a default, which would be silently wrong for a new operation.
type operation struct {
	fields     string            // in the text format, for the key "k"
	level      uint64            // Kind.minLevel
	permission access.Permission // needOf
	keys       keyRange          // needOf
	grows      bool              // storesValue
	cost       time.Duration     // costOfOp
	result     int               // resultOfOps
}

// keyRange has no end if it is a single key.
type keyRange struct{ start, end string }

// The costs and results are those in a state in which "k" has a value of storedBytes.
const (
	storedBytes = 3000
	fixedCost   = time.Microsecond
	copiesValue = fixedCost + storedBytes*time.Nanosecond
	scans       = 50 * time.Microsecond
)

var oneKey, upToZ, lockQueue = keyRange{"k", ""}, keyRange{"k", "z"}, keyRange{"k#", "k$"}

var operations = map[string][]operation{
	"put": {
		{`key: "k"`, 1, access.Write, oneKey, true, fixedCost, 0},
		{`key: "k" return_previous: true`, 1, access.Write, oneKey, true, copiesValue, storedBytes},
	},
	"delete": {
		{`key: "k"`, 1, access.Write, oneKey, false, fixedCost, 0},
		{`key: "k" return_previous: true`, 1, access.Write, oneKey, false, copiesValue, storedBytes},
	},
	"delete_range":       {{`start: "k" end: "z"`, 1, access.Write, upToZ, false, scans, 0}},
	"increment":          {{`key: "k"`, 1, access.Write, oneKey, true, fixedCost, 0}},
	"increment_with_min": {{`key: "k"`, 2, access.Write, oneKey, true, fixedCost, 0}},
	"append":             {{`key: "k" suffix: "s"`, 1, access.Write, oneKey, true, copiesValue, 0}},
	"get":                {{`key: "k"`, 1, access.Read, oneKey, false, copiesValue, storedBytes}},
	"range":              {{`start: "k" end: "z"`, 1, access.Read, upToZ, false, scans, len("k") + storedBytes}},
	"put_ephemeral": {
		{`key: "k"`, 3, access.Write, oneKey, true, fixedCost, 0},
		// Only a registered client can send it, and the quota for stored responses limits its results.
		{`key: "k" return_previous: true`, 3, access.Write, oneKey, true, copiesValue, 0},
	},
	"join_lock": { // Locks continue on a full disk.
		{`name: "k"`, 3, access.Write, lockQueue, false, fixedCost, 0},
		{`name: "k" no_wait: true`, 3, access.Write, lockQueue, false, fixedCost, 0},
	},
	"check_lock": {{`key: "k"`, 3, access.Read, oneKey, false, fixedCost, 0}},
	"put_keep_ttl": {
		{`key: "k"`, 7, access.Write, oneKey, true, fixedCost, 0},
		{`key: "k" return_previous: true`, 7, access.Write, oneKey, true, copiesValue, storedBytes},
	},
	"refresh":  {{`key: "k" ttl_ms: 1000`, 7, access.Write, oneKey, false, copiesValue, 0}},
	"put_next": {{`prefix: "k/"`, 8, access.Write, keyRange{"k/", "k0"}, true, fixedCost, len("k/") + 26}},
}

func TestEveryOperationIsDescribed(t *testing.T) {
	members := new(kvoncev1.Op).ProtoReflect().Descriptor().Fields()
	var names []string
	for i := range members.Len() {
		name := string(members.Get(i).Name())
		names = append(names, name)
		require.NotEmpty(t, operations[name], `describe %s; see "Add an operation" in docs/internals/changing.md`, name)
		for _, o := range operations[name] {
			t.Run(name, func(t *testing.T) { o.check(t, name+"{"+o.fields+"}") })
		}
	}
	require.ElementsMatch(t, names, slices.Collect(maps.Keys(operations)))
}

func (o operation) check(t *testing.T, text string) {
	state := newTestState(t)
	state.runTxn(fsm.Op{Kind: fsm.Put, Key: []byte("k"), Value: make([]byte, storedBytes)})
	wire, op := parseOp(t, text)
	need := access.Need{Permission: o.permission, Space: access.Keys, Name: o.keys.start, End: o.keys.end, Range: o.keys.end != ""}
	assert.Equal(t, o.level, transactionOf(op).Level(), "Kind.minLevel")
	assert.Equal(t, need, needOf(&op), "needOf")
	assert.Equal(t, o.grows, storesValue(op), "storesValue")
	assert.Equal(t, o.cost, fairqueue.CostOf(&fsm.Command{Op: op}, state.State), "costOfOp")
	assert.Equal(t, o.result, resultOfOps(state.State, wire, func() bool { return true }), "resultOfOps")

	// An operation that creates its key must skip the revision that would put it in a lock's queue.
	token := state.Revision() + 1
	key := fmt.Sprintf("k#%020d", token)
	_, op = parseOp(t, strings.Replace(text, `"k"`, `"`+key+`"`, 1))
	state.runTxn(op)
	_, created := state.Read([]byte(key))
	skippedRevision := state.Revision() > token
	assert.Equal(t, created, skippedRevision, "Kind.createsKey must report whether the operation creates its key")
}

func parseOp(t *testing.T, text string) ([]*kvoncev1.Op, fsm.Op) {
	wire := []*kvoncev1.Op{{}}
	require.NoError(t, prototext.Unmarshal([]byte(text), wire[0]))
	ops, err := opsOf("then", wire)
	require.NoError(t, err)
	return wire, ops[0]
}

func transactionOf(op fsm.Op) *fsm.Command {
	return &fsm.Command{Kind: fsm.Transaction, Txn: fsm.Txn{Then: []fsm.Op{op}}}
}
