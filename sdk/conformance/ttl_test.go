//go:build unix

package conformance

import (
	"fmt"
	"slices"
	"time"

	"github.com/stretchr/testify/require"
)

var (
	keyNotFound = failure{Code: "NOT_FOUND", Outcome: "not_applied"}
	keepingTTL  = object{"keep_ttl": true}
)

func ttlOf(d time.Duration) object { return object{"ttl_ms": d.Milliseconds()} }

func (c *client) refresh(key any, ttl time.Duration, options ...object) *call {
	return c.send("refresh", object{"key": key}.with(ttlOf(ttl)).with(options...))
}

func refreshOp(key string, ttl time.Duration) object {
	return object{"refresh": object{"key": key}.with(ttlOf(ttl))}
}

func keepTTLOp(key, value string) object {
	return object{"put": object{"key": key, "value": value}.with(keepingTTL)}
}

// requireStored checks a key's value and TTL, and returns its entry.
func (e *env) requireStored(key any, value string, ttl time.Duration) entry {
	e.Helper()
	got := resultOf[entry](e.get(key))
	require.Equal(e, value, string(got.Value))
	require.NotNil(e, got.TTLMs)
	require.InDelta(e, ttl.Milliseconds(), *got.TTLMs, float64((20 * time.Minute).Milliseconds()))
	return got
}

// eachWriter runs a test with a client and with a session.
func eachWriter(e *env, test func(*env, *client)) {
	each(e, map[string]func(*env) *client{
		"client":  func(e *env) *client { return e.client },
		"session": func(e *env) *client { return e.session() },
	}, func(e *env, writer func(*env) *client) { test(e, writer(e)) })
}

func testKeepTTL(e *env) {
	eachWriter(e, func(e *env, w *client) {
		key, absent := binary(e.key("\xff")), e.key("absent")
		w.put(key, "first", ttlOf(time.Hour)).succeeds()
		w.put(key, "second", keepingTTL).succeeds()
		e.requireStored(key, "second", time.Hour)

		w.put(absent, "value", keepingTTL).failsWith(keyNotFound)
		w.send("txn", e.counting(keepTTLOp(absent, "value"))).failsWith(keyNotFound)
		require.Equal(e, []string{missing, missing}, []string{e.value(absent), e.counter()})

		if !e.driver.basic { // Java's methods cannot express these.
			w.send("compare_and_swap", object{"key": key, "expected": "second", "value": "third"}, keepingTTL).returns(true)
			w.put(key, "fourth", keepingTTL, ttlOf(time.Minute)).failsWith(failure{Code: "INVALID_ARGUMENT", Outcome: "not_applied"})
			e.requireStored(key, "third", time.Hour)
		}
	})

	owner, key := e.session(), e.key("ephemeral")
	owner.putEphemeral(key)
	e.put(key, "changed", keepingTTL).succeeds()
	require.Equal(e, "changed", e.value(key))
	owner.send("close").succeeds()
	require.Equal(e, missing, e.value(key))
}

func testRefresh(e *env) {
	eachWriter(e, func(e *env, w *client) {
		key, absent := e.key("key"), e.key("absent")
		w.put(key, "value").succeeds()
		before := resultOf[entry](e.get(key))
		w.refresh(key, 2*time.Hour).succeeds()
		after := e.requireStored(key, "value", 2*time.Hour)
		after.TTLMs = nil
		require.Equal(e, before, after)

		w.refresh(absent, time.Hour).failsWith(keyNotFound)
		w.refresh(key, 0).failsWith(failure{Code: "INVALID_ARGUMENT", Outcome: "not_applied"})
		got := resultOf[txnResult](w.send("txn", e.counting(refreshOp(absent, time.Hour), refreshOp(key, time.Hour))))
		require.Equal(e, []string{"0", "1"}, []string{got.Results[1].Number, got.Results[2].Number})
		require.Equal(e, []string{missing, "1"}, []string{e.value(absent), e.counter()})
		e.requireStored(key, "value", time.Hour)
	})

	ephemeral := e.key("ephemeral")
	e.session().putEphemeral(ephemeral)
	e.refresh(ephemeral, time.Hour).failsWith(failure{Code: "INVALID_COMMAND", Outcome: "not_applied"})

	key, once := e.key("replayed"), object{"idempotency_key": e.unique}
	e.put(key, "first").succeeds()
	e.refresh(key, time.Hour, once).succeeds()
	e.put(key, "second", ttlOf(3*time.Hour)).succeeds()
	e.refresh(key, time.Hour, once).succeeds()
	e.requireStored(key, "second", 3*time.Hour)
}

func testTTLsInMessages(e *env) {
	key, absent := e.key("key"), e.key("absent")
	e.put(key, "first").succeeds()
	e.process(e.client, e.counting(keepTTLOp(absent, "value"))).failsWith(keyNotFound)
	txn := object{"then": []object{refreshOp(key, time.Hour), keepTTLOp(key, "second"), refreshOp(absent, time.Hour)}}
	for range 2 { // The second delivery is a duplicate.
		results := resultOf[receipt](e.process(e.client, txn)).Txn.Results
		require.Equal(e, []string{"1", "0"}, []string{results[0].Number, results[2].Number})
	}
	require.Equal(e, uint64(2), e.requireStored(key, "second", time.Hour).Version)

	// A missing key is the message's fault, so it counts against the attempts.
	e = newEnv(e.T, e.cluster, e.driver)
	rejected := e.deliver(e.releasing(), modes["rerunnable"].options, object{"max_attempts": 5},
		staging(e.counting(keepTTLOp(absent, "value"))))
	require.Contains(e, rejected.failsWith(failure{Code: "HANDLER_FAILED", Action: "retry"}).Message, "NOT_FOUND")
	require.Equal(e, missing, e.counter())
	require.Equal(e, 1, e.message().Failures)
}

func testFencedTTLs(e *env) {
	key, l := e.key("key"), e.session().lock(e.key("lock"))
	holder := l.held()
	e.put(key, "first").succeeds()
	l.refresh(key, time.Hour).succeeds()
	l.put(key, "second", keepingTTL).succeeds()
	l.refresh(e.key("absent"), time.Hour).failsWith(keyNotFound)
	l.put(e.key("absent"), "value", keepingTTL).failsWith(keyNotFound)
	e.refresh(holder.Key, time.Hour).failsWith(failure{Code: "INVALID_COMMAND", Outcome: "not_applied"})

	e.send("delete", object{"key": holder.Key}).succeeds()
	l.refresh(key, 3*time.Hour).failsWith(lockLost)
	l.put(key, "third", keepingTTL).failsWith(lockLost)
	e.requireStored(key, "second", time.Hour)
}

func testReverseList(e *env) {
	prefix := e.key("a+b &%/")
	var keys []string
	for i := range 2*pageKeys + 3 { // Each page ends at a key that is not valid UTF-8.
		keys = append(keys, fmt.Sprintf("%s\xff+%02d", prefix, i))
	}
	for _, key := range append([]string{e.key("a"), e.key("b")}, keys...) {
		e.put(binary(key), "value").succeeds()
	}
	list := func(fields ...object) []entry {
		return resultOf[[]entry](e.send("list", object{"prefix": prefix, "reverse": true}.with(fields...)))
	}
	bounds := object{"start": binary(keys[2]), "end": binary(keys[20])}
	if !e.driver.basic {
		require.Equal(e, keys[2:20], keysOf(list(bounds, object{"reverse": false})))
	}
	slices.Reverse(keys)
	all := list()
	require.Equal(e, keys, keysOf(all))
	require.Equal(e, "value", string(all[len(all)-1].Value))
	require.Equal(e, keys[3:21], keysOf(list(bounds, object{"keys_only": true})))
	require.Empty(e, list(object{"start": binary(keys[0]), "end": binary(keys[1])}))
}
