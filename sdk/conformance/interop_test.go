//go:build unix

package conformance

import (
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// testConcurrentDuplicates delivers each message several times at once to two processes of every
// SDK.
func testConcurrentDuplicates(t *testing.T, c *cluster, drivers []*driver) {
	var workers []*client
	for _, d := range drivers {
		workers = append(workers, connect(t, d, c), connect(t, startDriver(t, d.sdk, c.caFile()), c))
	}
	for name, m := range modes {
		consumer := rand.Text()
		for key := range slow.Size(2, 5) {
			var deliveries []*call
			for i := range 2 * len(workers) {
				worker := workers[(key+i)%len(workers)]
				deliveries = append(deliveries, worker.once(consumer, strconv.Itoa(key), m.options, returning(i)))
			}
			winner := resultOf[int](deliveries[0])
			for _, delivery := range deliveries {
				delivery.returns(winner)
			}
			require.Equal(t, 1, count("effect", deliveries...), name)
			require.Equal(t, 1, count("effect", deliveries[winner]), name)
		}
	}
}

// testSharedMessages checks that each SDK understands the messages that every other SDK has
// recorded. Except in a full run, each SDK writes only for the next one.
func testSharedMessages(t *testing.T, c *cluster, drivers []*driver) {
	for i, first := range drivers {
		for _, second := range slow.Size([]*driver{drivers[(i+1)%len(drivers)]}, drivers) {
			t.Run(first.name+" to "+second.name, func(t *testing.T) {
				writer, e := connect(t, first, c), newEnv(t, c, second)
				shareResults(e, writer)
				shareFingerprint(e, writer)
				shareDownstreamKey(e, newEnv(t, c, first).releasing())
				shareIdempotencyKeys(e, writer)
			})
		}
	}
}

func shareResults(e *env, writer *client) {
	writer.once(e.unique, "results", returning(jsonResults)).succeeds()
	e.once(e.unique, "results", returning("a duplicate ran")).returns(jsonResults)
	writer.once(e.unique, "no result").succeeds()
	e.once(e.unique, "no result", returning("a duplicate ran")).returns(nil)
	writer.once(e.unique, "declined", steps("decline"), returning("é")).fails()
	e.once(e.unique, "declined").failsWith(failure{Kind: "declined", Message: "é", Replayed: true})
	writer.once(e.unique, "unstorable", steps("unstorable")).fails()
	e.once(e.unique, "unstorable").failsWith(failure{Outcome: "applied", Action: "ack"})
}

func shareFingerprint(e *env, writer *client) {
	const content = "é🔑"
	writer.once(e.unique, "fingerprint", object{"fingerprint": content}, returning("done")).succeeds()
	require.Equal(e, fmt.Sprintf("%x", sha256.Sum256([]byte(content))), e.cluster.message(e.T, e.unique, "fingerprint").Fingerprint)
	e.once(e.unique, "fingerprint", object{"body": content}).returns("done")
}

// shareDownstreamKey checks that the downstream idempotency key is the same for every SDK and every
// mode.
func shareDownstreamKey(e *env, writer *client) {
	first := e.deliver(writer, modes["rerunnable"].options, raising("not_sent", "connection refused"))
	first.fails()
	requireRerun(e, first.started())
}

// shareIdempotencyKeys makes every kind of write in one SDK and repeats it in another, both with
// and without explicit default values.
func shareIdempotencyKeys(e *env, writer *client) {
	key, counter := e.key("é /~*"), e.key("counter")
	var puts []object
	for n := range 12 { // Cover the lengths at which an SDK switches between text and base64 encoding.
		puts = append(puts, object{"put": object{"key": key, "value": strings.Repeat("\"", n) + "é\x7f\u2028"}},
			object{"put": object{"key": key, "value": strings.Repeat("\x01", n)}})
	}
	for i, write := range []object{
		{"op": "put", "key": key, "value": binary("\xff")},
		{"op": "put", "key": key, "value": "text", "ttl_ms": 3_600_000.25},
		{"op": "delete", "key": key},
		{"op": "increment", "key": counter},
		{"op": "increment", "key": counter, "by": "1", "min": "0"},
		{"op": "compare_and_swap", "key": key, "expected": nil, "value": "first"},
		{"op": "compare_and_swap", "key": key, "expected": "first", "value": "second", "ttl_ms": 3_600_000},
		{"op": "txn", "then": puts},
		{"op": "txn", "compare": []object{{"key": key, "exists": true}, {"key": key, "op": "<", "version": "18446744073709551615"}},
			"then": []object{{"increment": object{"key": counter}}, {"append": object{"key": key, "suffix": "x"}}},
			"else": []object{{"get": object{"key": key}}, {"delete": object{"key": key}},
				{"delete_range": object{"start": e.key("a"), "end": e.key("b")}}}},
	} {
		write = write.with(object{"idempotency_key": fmt.Sprintf("%s \"%d\"", e.unique, i)})
		writer.send(write["op"].(string), write).succeeds()
		e.send(write["op"].(string), write).succeeds()
	}
	require.Equal(e, "3", e.value(counter))
}
