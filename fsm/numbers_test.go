package fsm

import (
	"math"
	"os"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/registry"
)

// atLevel2 returns a world at feature level 2, which supports numeric comparisons and increments
// with a lower bound.
func atLevel2(t *testing.T) *world {
	w := newWorld(t)
	w.apply(&Entry{NewLevel: 2})
	return w
}

func compareInteger(key string, r Relation, n int64) Compare {
	return Compare{Key: []byte(key), Relation: r, Target: TargetInteger, Integer: n}
}

func incrementWithMin(key string, delta, least int64) Op {
	return Op{Kind: IncrementWithMin, Key: []byte(key), Delta: delta, Min: least}
}

func txn(compares []Compare, then ...Op) *Command {
	return &Command{Kind: Transaction, Txn: Txn{Compares: compares, Then: then}}
}

func TestIntegerComparisons(t *testing.T) {
	w := atLevel2(t)
	for key, value := range map[string]string{"five": "5", "ten": "10", "debt": "-7", "least": "-9223372036854775808", "text": "5 pears", "padded": "05", "empty": ""} {
		w.run(opCommand(put(key, value)))
	}
	for _, c := range []struct {
		key                  string
		with                 int64
		less, equal, greater bool
	}{
		{"five", 10, true, false, false}, // a string comparison would give "5" > "10"
		{"five", 5, false, true, false},
		{"ten", 5, false, false, true},
		{"ten", -11, false, false, true},
		{"debt", 0, true, false, false},
		{"debt", -8, false, false, true},
		{"least", math.MaxInt64, true, false, false},
		{"least", math.MinInt64, false, true, false},
		{"missing", 0, false, true, false},
		{"missing", 1, true, false, false},
		{"missing", -1, false, false, true},
	} {
		for r, want := range map[Relation]bool{Less: c.less, Equal: c.equal, Greater: c.greater, NotEqual: !c.equal} {
			a := w.run(txn([]Compare{compareInteger(c.key, r, c.with)}))
			require.Equal(t, []any{NoFailure, want}, []any{a.Failure, a.Succeeded}, "%s, relation %d, %d", c.key, r, c.with)
		}
	}
	never := compareInteger("five", Equal, 0)
	for _, key := range []string{"text", "padded", "empty"} {
		text := compareInteger(key, NotEqual, 5)
		for _, compares := range [][]Compare{{text}, {text, never}, {never, text}} {
			a := w.run(&Command{Kind: Transaction, Txn: Txn{Compares: compares, Else: []Op{put("five", "6")}}})
			require.Equal(t, failed(NotANumber, 0, "value"), a, "%q fails regardless of the other comparisons", key)
		}
	}
	require.Equal(t, "5", w.value("five"))
}

func TestIncrementWithMin(t *testing.T) {
	w := atLevel2(t)
	w.run(opCommand(put("stock", "5")))
	w.run(opCommand(put("text", "five")))
	w.run(opCommand(put("max", "9223372036854775807")))
	for _, c := range []struct {
		op   Op
		want Failure
		then string
	}{
		{incrementWithMin("stock", -3, 0), NoFailure, "2"},
		{incrementWithMin("stock", -3, 0), BelowMin, "2"},
		{incrementWithMin("stock", -3, -1), NoFailure, "-1"},
		{incrementWithMin("stock", 0, -1), NoFailure, "-1"},
		{incrementWithMin("stock", 1, 1), BelowMin, "-1"},
		{incrementWithMin("stock", 3, 1), NoFailure, "2"},
		{incrementWithMin("new", -1, 0), BelowMin, "-"},
		{incrementWithMin("new", 7, 7), NoFailure, "7"},
		{incrementWithMin("text", 1, 0), NotANumber, "five"},
		{incrementWithMin("max", 1, 0), Overflow, "9223372036854775807"},
	} {
		a := w.run(opCommand(c.op))
		require.Equal(t, []any{c.want, c.then}, []any{a.Failure, w.value(string(c.op.Key))}, "%+v", c.op)
		if c.want == NoFailure {
			require.Equal(t, c.then, strconv.FormatInt(a.Ops[0].Number, 10))
		}
	}
	digest := w.s.Digest()
	order := []Op{put("orders/17", "pears"), incrementWithMin("stock", -1, 0), incrementWithMin("new", -8, 0)}
	require.Equal(t, failed(BelowMin, 0, "value"), w.run(txn(nil, order...)))
	require.Equal(t, digest, w.s.Digest(), "the failed transaction has no effect")
}

// numericEntry returns an entry with numeric requests from client 1 that need feature level 2.
func numericEntry() *Entry {
	const truncateBy = 3 // bytes to cut from one command
	stock := []Compare{compareInteger("stock", Greater, 2), {Key: []byte("stock"), Relation: Equal, Target: TargetExists, Number: 1}}
	both := txn(stock, incrementWithMin("stock", -3, -300)).Encode()
	var requests []Request
	for i, c := range [][]byte{
		opCommand(incrementWithMin("stock", -3, 0)).Encode(),
		opCommand(incrementWithMin("stock", 0, math.MinInt64)).Encode(),
		txn(nil, put("k", "v"), incrementWithMin("stock", 1, 1)).Encode(),
		txn(stock, put("k", "v")).Encode(),
		(&Command{Kind: Transaction, Txn: Txn{Else: []Op{incrementWithMin("stock", 1, 1)}}}).Encode(),
		both,
		both[:len(both)-truncateBy],
		message(messageCall(inbox.Process, "order-1", "pears"), incrementWithMin("stock", -1, 0)).Encode(),
	} {
		requests = append(requests, Request{Seq: uint64(i + 1), Progress: registry.Progress{First: 1}, Salt: []byte("saltsalt"), Command: c})
	}
	return &Entry{Items: []Item{{Kind: ItemGroup, Group: Group{Client: 1, Verifier: verifierOf(1), Requests: requests}}}}
}

func TestNumericCommandEncodingMatchesGoldenFile(t *testing.T) {
	golden(t, "numbers.v2", numericEntry().Encode(nil))
	e, err := DecodeEntry(numericEntry().Encode(nil))
	require.NoError(t, err)
	require.Equal(t, numericEntry(), e)
	for i, r := range e.Items[0].Group.Requests {
		c, err := DecodeCommand(r.Command)
		if i == 6 {
			require.Error(t, err)
			continue
		}
		require.NoError(t, err)
		require.Equal(t, r.Command, c.Encode())
		require.Equal(t, uint64(2), c.Level())
	}
	for _, c := range []*Command{opCommand(increment("k", 1)), message(messageCall(inbox.Begin, "m", "x")), {Kind: SetSettings}, txn([]Compare{{Target: TargetExists}}, put("k", "v"))} {
		require.Equal(t, uint64(1), c.Level())
	}
}

// Below feature level 2, responses and snapshots must match those of the first release. The golden
// snapshot was written by that release after it had registered client 1, set the key "stock" to 5
// and applied the entry from numericEntry.
func TestNumericCommandsAreUnknownBelowLevel2(t *testing.T) {
	w := newWorld(t)
	w.register(1)
	w.run(opCommand(put("stock", "5")))
	entry, err := os.ReadFile("testdata/golden/numbers.v2")
	require.NoError(t, err)
	results, err := w.s.Apply(w.s.index+1, 1, entry)
	require.NoError(t, err)
	for i, want := range []Failure{UnknownCommand, UnknownCommand, UnknownCommand, InvalidCommand, UnknownCommand, InvalidCommand, InvalidCommand, UnknownCommand} {
		require.Equal(t, failed(want, 0, "command"), responseOf(t, results[i]), i)
	}
	want, err := os.ReadFile("testdata/golden/numbers-unknown.v1")
	require.NoError(t, err)
	require.Equal(t, want, snapshotOf(t, w.s))
}
