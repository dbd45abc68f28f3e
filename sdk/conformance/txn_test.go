//go:build unix

package conformance

import (
	"fmt"

	"github.com/stretchr/testify/require"
)

func testTransactions(e *env) {
	data, counter := e.key("\xff"), e.key("counter")
	for _, key := range []string{"doomed", "range/a", "range/b", "range/c"} {
		e.put(e.key(key), "old").succeeds()
	}
	txn := object{
		"compare": []object{{"key": binary(data), "exists": false}},
		"then": []object{
			{"put": object{"key": binary(data), "value": binary("\x00\xfe"), "ttl_ms": 3_600_000}},
			{"append": object{"key": binary(data), "suffix": `"é":1`}},
			{"get": object{"key": binary(data)}},
			{"increment": object{"key": counter, "by": "9223372036854775807"}},
			{"delete": object{"key": e.key("doomed")}},
			{"get": object{"key": e.key("doomed")}},
			{"delete_range": object{"start": e.key("range/a"), "end": e.key("range/c")}},
			{"increment": object{"key": e.key("zero"), "by": "0"}},
		},
		"else": []object{{"increment": object{"key": counter, "by": "-2"}}},
	}
	first := resultOf[txnResult](e.send("txn", txn))
	require.True(e, first.Succeeded)
	require.Len(e, first.Results, 8)
	read := first.Results[2].Entry
	require.NotNil(e, read)
	require.Equal(e, []string{data, "\x00\xfe\"é\":1"}, []string{string(read.Key), string(read.Value)})
	require.NotNil(e, resultOf[entry](e.get(binary(data))).TTLMs)
	require.Equal(e, "9223372036854775807", first.Results[3].Number)
	require.Nil(e, first.Results[5].Entry)
	require.Equal(e, "0", first.Results[7].Number)
	for key, want := range map[string]string{"doomed": missing, "range/a": missing, "range/b": missing, "range/c": "old"} {
		require.Equal(e, want, e.value(e.key(key)), key)
	}

	second := resultOf[txnResult](e.send("txn", txn))
	require.False(e, second.Succeeded)
	require.Len(e, second.Results, 1)
	require.Equal(e, "9223372036854775805", second.Results[0].Number)

	e.send("txn", object{"then": []object{
		{"put": object{"key": e.key("order"), "value": "3 pears"}},
		{"increment": object{"key": e.key("stock"), "by": "-3", "min": "0"}},
	}}).failsWith(failure{Code: "BELOW_MIN", Outcome: "not_applied"})
	require.Equal(e, missing, e.value(e.key("order")))
}

func testComparisons(e *env) {
	key := e.key("key")
	e.put(key, "first").succeeds()
	e.put(key, "9007199254740993").succeeds()
	stored := resultOf[entry](e.get(key))
	holds := func(comparison object) bool {
		txn := object{"compare": []object{comparison.with(object{"key": key})}, "then": []object{{"get": object{"key": key}}}}
		return resultOf[txnResult](e.send("txn", txn)).Succeeded
	}
	require.True(e, holds(object{"exists": true}))
	require.False(e, holds(object{"exists": false}))
	for target, actual := range map[string]uint64{
		"value": 1<<53 + 1, "number": 1<<53 + 1, "version": 2,
		"create_revision": stored.CreateRevision, "mod_revision": stored.ModRevision,
	} {
		for _, operand := range []uint64{actual, actual - 1} {
			for op, want := range map[string]bool{"=": actual == operand, "!=": actual != operand, "<": false, ">": actual > operand} {
				require.Equal(e, want, holds(object{"op": op, target: fmt.Sprint(operand)}), "%s %s %d", target, op, operand)
			}
		}
		require.True(e, holds(object{"op": "<", target: fmt.Sprint(actual + 1)}), target)
	}
}

func testInclusiveComparisons(e *env) {
	key := e.key("key")
	e.put(key, "first").succeeds()
	e.put(key, "5").succeeds()
	stored := resultOf[entry](e.get(key))
	for target, actual := range map[string]uint64{
		"value": 5, "number": 5, "version": 2, "create_revision": stored.CreateRevision, "mod_revision": stored.ModRevision,
	} {
		for _, operand := range []uint64{actual - 1, actual, actual + 1} {
			for op, want := range map[string]bool{"<=": actual <= operand, ">=": actual >= operand} {
				txn := object{"compare": []object{{"key": key, "op": op, target: fmt.Sprint(operand)}}}
				require.Equal(e, want, resultOf[txnResult](e.send("txn", txn)).Succeeded, "%s %s %d", target, op, operand)
			}
		}
	}
}
