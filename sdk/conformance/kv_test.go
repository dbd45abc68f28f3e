//go:build unix

package conformance

import (
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

// awkwardKeys lists keys that are easily altered by URL or text processing.
var awkwardKeys = []string{
	"a/b", "/", "//", "/leading", "trailing/", "a//b", "a/../b", "a/./b", "../up", "./here", "down/..", "...",
	"%", "%2e", "%2E%2E", "%2F", "%25", "100%", "a?b=c&d", "a#b", "a+b", "a b", " padded ", `back\slash`, `"quoted"`, "a;b",
	"line\nbreak", "tab\t", "\x00", "\x7f", "\u00e9", "e\u0301", "日本語", "🔑", "\ufeffbom", "\ufffd",
	"\xff\xfe", "\xc3", "\xed\xa0\x80",
}

// concurrentKeys is how many keys a case writes at once. The nodes commit such writes together,
// which is cheaper than one at a time, but each needs a connection.
const concurrentKeys = 8

// forms returns the ways to pass data to an SDK: as bytes, and as text if it is valid UTF-8.
func forms(data string) []any {
	if utf8.ValidString(data) {
		return []any{binary(data), data}
	}
	return []any{binary(data)}
}

func allBytes() string {
	all := make([]byte, 256)
	for i := range all {
		all[i] = byte(i)
	}
	return string(all)
}

func testValues(e *env) {
	key := e.key("value")
	e.get(key).returns(nil)
	var writes uint64
	for _, value := range []string{"", "text", "\ufeffbom", "é🔑\r\n", "null", `{"n": 9007199254740993}`,
		allBytes(), strings.Repeat(allBytes(), 1024)} {
		for _, form := range forms(value) {
			e.put(key, form).succeeds()
			writes++
			require.Equal(e, value, e.value(key))
			got := resultOf[entry](e.get(key))
			require.Equal(e, value, string(got.Value))
			require.Equal(e, writes, got.Version)
			require.Equal(e, writes == 1, got.CreateRevision == got.ModRevision)
			require.Nil(e, got.TTLMs)
		}
	}

	e.put(key, "expiring", object{"ttl_ms": time.Hour.Milliseconds()}).succeeds()
	ttl := resultOf[entry](e.get(key)).TTLMs
	require.NotNil(e, ttl)
	require.InDelta(e, time.Hour.Milliseconds(), *ttl, float64(waitTimeout.Milliseconds()))

	for range 2 {
		e.send("delete", object{"key": key}).succeeds()
		require.Equal(e, missing, e.value(key))
	}
}

func testKeys(e *env) {
	e.cluster.unprefixedKeys.Lock()
	defer e.cluster.unprefixedKeys.Unlock()
	for keys := range slices.Chunk(awkwardKeys, concurrentKeys) {
		variants := map[string]string{}
		for _, key := range keys {
			variants[fmt.Sprintf("%x", key)] = key
		}
		runConcurrently(e.T, variants, func(t *testing.T, key string) {
			c := &client{t: t, driver: e.driver, name: e.client.name}
			for _, form := range forms(key) {
				c.put(form, "41").succeeds()
				c.increment(form).returns("42")
				c.compareAndSwap(form, "42", "swapped").returns(true)
				require.Equal(t, "swapped", e.cluster.value(t, key))
				require.Equal(t, key, string(resultOf[entry](c.get(form)).Key))
				c.send("delete", object{"key": form}).succeeds()
				require.Equal(t, missing, e.cluster.value(t, key))
			}
		})
	}
}

func testIntegers(e *env) {
	for _, n := range []int64{0, 1<<53 + 1, -(1<<53 + 1), math.MaxInt64, math.MinInt64} {
		text := strconv.FormatInt(n, 10)
		e.increment(e.key(text), object{"by": text}).returns(text)
		require.Equal(e, text, e.value(e.key(text)))
	}
	e.increment(e.key("9223372036854775807")).
		failsWith(failure{Code: "OVERFLOW", Outcome: "not_applied", Status: http.StatusConflict})

	// If they were converted to floating-point numbers, the result and both bounds would be equal.
	large := e.key("9007199254740993")
	e.increment(large, object{"by": "-1", "min": "9007199254740993"}).failsWith(failure{Code: "BELOW_MIN", Outcome: "not_applied"})
	e.increment(large, object{"by": "-1", "min": "9007199254740992"}).returns("9007199254740992")
	e.increment(e.key("0"), object{"by": "-1", "min": "0"}).failsWith(failure{Code: "BELOW_MIN"})

	e.put(e.key("text"), "text").succeeds()
	e.increment(e.key("text")).failsWith(failure{Code: "NOT_A_NUMBER", Outcome: "not_applied"})
}

func testInvalidKeys(e *env) {
	c, p := e.proxied()
	rejected := func(op string, fields ...object) {
		e.Helper()
		call := c.send(op, fields...)
		got := call.fails()
		require.True(e, got.Kind == "argument" || (got.Kind == "kvonce" && got.Outcome == "not_applied"), "%v: %+v", call, got)
		require.Empty(e, p.received(anyRoute), "%v", call)
	}
	ops := map[string]object{
		"get": {}, "delete": {}, "increment": {}, "put": {"value": "v"}, "compare_and_swap": {"expected": nil, "value": "v"},
		"once": steps("effect").with(object{"consumer": e.unique}),
	}
	for op, fields := range ops {
		rejected(op, fields)
	}
	loneSurrogate := json.RawMessage(`"a\ud800"`)
	for _, invalid := range []any{nil, 42, "", binary(""), ".", "..", binary("."), binary(".."), loneSurrogate} {
		for op, fields := range ops {
			rejected(op, fields, object{"key": invalid})
		}
		rejected("once", steps("effect"), object{"consumer": invalid, "key": messageKey})
	}
}

func testList(e *env) {
	prefix := e.key("a+b &%/é/")
	var keys []string
	for _, suffix := range awkwardKeys {
		keys = append(keys, prefix+suffix)
	}
	for i := range pageKeys { // Add enough keys that a page starts at a key that is not valid UTF-8.
		keys = append(keys, fmt.Sprintf("%s\xff+%d", prefix, i))
	}
	for chunk := range slices.Chunk(append([]string{e.key("a"), e.key("b")}, keys...), concurrentKeys) {
		var writes []*call
		for _, key := range chunk {
			writes = append(writes, e.put(binary(key), binary("value of "+key)))
		}
		for _, write := range writes {
			write.succeeds()
		}
	}
	slices.Sort(keys)

	c, p := e.proxied()
	entries := resultOf[[]entry](c.send("list", object{"prefix": prefix}))
	require.Equal(e, keys, keysOf(entries))
	require.GreaterOrEqual(e, len(p.received(anyRoute)), len(keys)/pageKeys)
	for _, got := range entries {
		require.Equal(e, "value of "+string(got.Key), string(got.Value))
	}

	list := func(fields object) []string { return keysOf(resultOf[[]entry](e.send("list", fields))) }
	require.Equal(e, keys, list(object{"prefix": prefix, "keys_only": true}))
	require.Equal(e, keys[15:], list(object{"prefix": prefix, "start": binary(keys[15])}))
	require.Len(e, list(object{"prefix": binary(prefix + "\xff+")}), pageKeys)
	require.Empty(e, list(object{"prefix": e.key("none")}))
}

func keysOf(entries []entry) (keys []string) {
	for _, e := range entries {
		keys = append(keys, string(e.Key))
	}
	return keys
}

func testCompareAndSwap(e *env) {
	key := e.key("key")
	e.compareAndSwap(key, "", "an empty value is not absent").returns(false)
	e.compareAndSwap(key, nil, "").returns(true)
	e.compareAndSwap(key, nil, "the key exists").returns(false)
	e.compareAndSwap(key, "", binary("\xff")).returns(true)
	e.compareAndSwap(key, binary("\xfe"), "another value").returns(false)
	require.Equal(e, "\xff", e.value(key))

	var racers []*call
	for i := range 8 {
		racers = append(racers, e.compareAndSwap(key, binary("\xff"), strconv.Itoa(i)))
	}
	var winners []string
	for i, racer := range racers {
		if resultOf[bool](racer) {
			winners = append(winners, strconv.Itoa(i))
		}
	}
	require.Equal(e, []string{e.value(key)}, winners)
}
