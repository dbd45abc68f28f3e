//go:build unix

package conformance

import (
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
)

// suffixBytes is the length that put_next adds to its prefix.
const suffixBytes = 26

func putNextOp(prefix any, value string, options ...object) object {
	return object{"put_next": object{"prefix": prefix, "value": value}.with(options...)}
}

// requireCreated checks that put_next has returned a key that holds its value, and returns that key.
func (e *env) requireCreated(key []byte, prefix, value string) string {
	e.Helper()
	require.True(e, strings.HasPrefix(string(key), prefix), "%q lacks the prefix %q", key, prefix)
	require.Len(e, key, len(prefix)+suffixBytes)
	require.Equal(e, value, string(resultOf[entry](e.get(binary(string(key)))).Value))
	return string(key)
}

// connectWith returns a client whose user has only the given permissions.
func (e *env) connectWith(user string, permissions ...string) *client {
	name := e.unique + "-" + user
	e.cluster.kvclient(e.T, append([]string{"role", "set", name}, permissions...)...)
	e.cluster.kvclient(e.T, "user", "set", name, name)
	return e.connect(object{"token": e.cluster.kvclient(e.T, "token", "create", name)})
}

func testPutNext(e *env) {
	eachWriter(e, func(e *env, w *client) {
		text, raw := e.key("history/"), e.key("\xff/")
		txn := e.counting(putNextOp(text, "a"), putNextOp(text, "b"), putNextOp(binary(raw), "c", ttlOf(time.Hour)))
		var keys []string
		for range 2 {
			results := resultOf[txnResult](w.send("txn", txn)).Results
			require.Nil(e, results[0].Key)
			require.Nil(e, results[1].Entry)
			keys = append(keys, e.requireCreated(results[1].Key, text, "a"), e.requireCreated(results[2].Key, text, "b"))
			e.requireStored(binary(e.requireCreated(results[3].Key, raw, "c")), "c", time.Hour)
		}
		require.Equal(e, keys, keysOf(resultOf[[]entry](e.send("list", object{"prefix": text}))))

		for _, prefix := range []string{"", e.key("history")} {
			got := w.send("txn", e.counting(putNextOp(prefix, "d"))).
				failsWith(failure{Code: "INVALID_ARGUMENT", Outcome: "not_applied"})
			require.Contains(e, got.Message, `must end in "/"`)
			require.Zero(e, got.Status, "the request was sent")
		}
	})
}

func testPutNextAfterLostResponses(e *env) {
	c, p := e.proxied()
	prefix := e.key("history/")
	p.next(txnRoute, lostResponses...)
	got := resultOf[txnResult](c.send("txn", object{"then": []object{putNextOp(prefix, "once")}}))
	key := e.requireCreated(got.Results[0].Key, prefix, "once")
	require.Equal(e, []string{key}, keysOf(resultOf[[]entry](e.send("list", object{"prefix": prefix}))))
}

// A lock adds its check to both branches, which must not shift the caller's results.
func testFencedPutNext(e *env) {
	prefix, l := e.key("history/"), e.session().lock(e.key("lock"))
	l.held()
	for value, exists := range map[string]bool{"then": false, "else": true} {
		got := resultOf[txnResult](l.send("txn", object{
			"compare": []object{{"key": e.key("absent"), "exists": exists}},
			"then":    []object{putNextOp(prefix, "then")},
			"else":    []object{putNextOp(prefix, "else")},
		}))
		require.Len(e, got.Results, 1)
		e.requireCreated(got.Results[0].Key, prefix, value)
	}
}

func testPutNextInMessages(e *env) {
	prefix := e.key("history/")
	txn := e.counting(putNextOp(prefix, "entry"))
	another := object{"then": []object{putNextOp(e.key("other/"), "unused")}}

	first := resultOf[receipt](e.process(e.client, txn)).Txn
	keys := []string{e.requireCreated(first.Results[1].Key, prefix, "entry")}
	require.Equal(e, first, resultOf[receipt](e.process(e.client, another)).Txn)

	items := []object{{"key": "a", "txn": txn}, {"key": "b", "txn": txn}, {"key": "a", "txn": another}}
	batch := resultOf[[]batchResult](e.processBatch(e.client, items))
	for _, result := range batch[:2] {
		keys = append(keys, e.requireCreated(result.Receipt.Txn.Results[1].Key, prefix, "entry"))
	}
	require.Equal(e, batch[0].Receipt.Txn, batch[2].Receipt.Txn)

	for name, m := range modes {
		handled := resultOf[receipt](e.once(e.unique, name, m.options, object{"op": "handle"}, staging(txn))).Txn
		keys = append(keys, e.requireCreated(handled.Results[1].Key, prefix, "entry"))
		duplicate := e.once(e.unique, name, m.options, object{"op": "handle"}, staging(another))
		require.Equal(e, handled, resultOf[receipt](duplicate).Txn)
	}
	require.Equal(e, keys, keysOf(resultOf[[]entry](e.send("list", object{"prefix": prefix}))))
}

func testPutNextPermissions(e *env) {
	prefix := e.key("history/")
	txn := object{"then": []object{putNextOp(prefix, "entry")}}
	owner := e.connectWith("owner", "--write="+prefix+"*", "--write-messages=*")
	e.requireCreated(resultOf[receipt](e.process(owner, txn)).Txn.Results[0].Key, prefix, "entry")

	other := e.connectWith("other", "--write="+e.key("other/*"), "--write-messages=*")
	other.send("txn", txn).failsWith(failure{Code: "NOT_ALLOWED"})
	duplicate := resultOf[receipt](e.process(other, object{"then": []object{putNextOp(e.key("other/"), "unused")}}))
	require.True(e, duplicate.Replayed)
	for _, result := range duplicate.Txn.Results {
		require.Nil(e, result.Key)
	}
}

func testListAfter(e *env) {
	prefix := e.key("a+b &%\xff/")
	operations := slices.Repeat([]object{putNextOp(binary(prefix), "entry")}, 2*pageKeys+3)
	var keys []string
	for _, result := range resultOf[txnResult](e.send("txn", object{"then": operations})).Results {
		keys = append(keys, string(result.Key))
	}
	e.put(e.key("a"), "before the prefix").succeeds()
	e.put(e.key("b"), "after the prefix").succeeds()
	list := func(after string, options ...object) *call {
		return e.send("list", object{"prefix": binary(prefix), "start_after": binary(after)}.with(options...))
	}
	require.Equal(e, keys, keysOf(resultOf[[]entry](list(""))))
	require.Equal(e, keys[1:], keysOf(resultOf[[]entry](list(keys[0]))))
	require.Empty(e, resultOf[[]entry](list(keys[len(keys)-1])))
	list(strings.TrimPrefix(keys[0], prefix)).failsWith(failure{Code: "INVALID_ARGUMENT", Outcome: "not_applied"})

	e.send("delete", object{"key": binary(keys[1])}).succeeds()
	require.Equal(e, keys[2:], keysOf(resultOf[[]entry](list(keys[1], object{"keys_only": true}))))
	if !e.driver.basic { // Java's methods cannot express these.
		for _, option := range []object{{"reverse": true}, {"start": "a"}} {
			list(keys[0], option).failsWith(failure{Code: "INVALID_ARGUMENT", Outcome: "not_applied"})
		}
	}
}
