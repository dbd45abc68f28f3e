package kvjson

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/wire/jsonsyntax"
)

func TestParseTxn(t *testing.T) {
	got, err := ParseTxn([]byte(`{
		"compare": [{"key":"a","value":"1"}, {"key_base64":"/w==","op":"<","value_base64":""}, {"key":"b","op":"!=","mod_revision":3}, {"key":"c","exists":false}, {"key":"d","op":">","number":-10}],
		"then": [{"put":{"key":"a","value_base64":"/wA=","ttl_ms":5}}, {"get":{"key":"b"}}, {"append":{"key":"l","suffix":"x"}}],
		"else": [{"delete":{"key":"a"}}, {"increment":{"key":"n","by":-2}}, {"increment":{"key":"n","min":0}}, {"delete_range":{"start":"a","end":"b"}}]}`))
	require.NoError(t, err)
	b, err := protojson.Marshal(got)
	require.NoError(t, err)
	require.JSONEq(t, `{
		"compares": [{"key":"YQ==","relation":"EQUAL","value":"MQ=="}, {"key":"/w==","relation":"LESS","value":""},
			{"key":"Yg==","relation":"NOT_EQUAL","modRevision":"3"}, {"key":"Yw==","relation":"EQUAL","exists":false},
			{"key":"ZA==","relation":"GREATER","number":"-10"}],
		"thenOps": [{"put":{"key":"YQ==","value":"/wA=","ttlMs":"5"}}, {"get":{"key":"Yg=="}}, {"append":{"key":"bA==","suffix":"eA=="}}],
		"elseOps": [{"delete":{"key":"YQ=="}}, {"increment":{"key":"bg==","delta":"-2"}}, {"incrementWithMin":{"key":"bg==","delta":"1"}}, {"deleteRange":{"start":"YQ==","end":"Yg=="}}]}`, string(b))
}

// A required field that is omitted or null is an error. It must not silently become a zero value,
// which could have an unintended effect.
func TestMissingAndNullFieldsAreRejected(t *testing.T) {
	for in, want := range map[string]string{
		`{"then":[{"delete_range":{"start":"c"}}]}`:                "then[0].delete_range must have exactly one of end, end_base64",
		`{"then":[{"delete_range":{"end":"c"}}]}`:                  "then[0].delete_range must have exactly one of start, start_base64",
		`{"then":[{"delete_range":{}}]}`:                           "then[0].delete_range must have",
		`{"then":[{"put":{"key":"q","value":null}}]}`:              "then[0].put.value must be a string, not null",
		`{"then":[{"put":{"key":"q"}}]}`:                           "then[0].put must have exactly one of value, value_base64",
		`{"then":[{"put":{"value":"q"}}]}`:                         "then[0].put must have exactly one of key, key_base64",
		`{"then":[{"put":{"key":"q","value":"v","ttl_ms":null}}]}`: "then[0].put.ttl_ms must be an integer without a decimal point, from 0 to 18446744073709551615, not null",
		`{"then":[{"increment":{"key":"n","by":null}}]}`:           "then[0].increment.by must be an integer",
		`{"then":[{"increment":{"key":"n","min":null}}]}`:          "then[0].increment.min must be an integer",
		`{"then":[{"increment":{"min":0}}]}`:                       "then[0].increment must have exactly one of key, key_base64",
		`{"compare":[{"key":"a","number":null}]}`:                  "compare[0].number must be an integer without a decimal point, from -9223372036854775808",
		`{"then":[{"append":{"key":"l"}}]}`:                        "then[0].append must have exactly one of suffix, suffix_base64",
		`{"then":[null]}`:                                          "then[0] must be an object, not null",
		`{"then":null}`:                                            "then must be an array, not null",
		`{"compare":[{"key":"a","exists":null}]}`:                  "compare[0].exists must be true or false, not null",
		`{"compare":[{"key":"a"}]}`:                                "compare[0] must have exactly one of value, value_base64, number, version",
		`null`:                                                     "input must be an object, not null",
		`{}`:                                                       "input must have at least one entry in compare, then or else",
		`{"compare":[],"then":[],"else":[]}`:                       "input must have at least one entry",
		" \r\n":                                                    "input is empty",
	} {
		_, err := ParseTxn([]byte(in))
		require.ErrorContains(t, err, want, in)
	}
}

func TestDocumentedTransactionsParse(t *testing.T) {
	for _, example := range doctest.Blocks(t, "docs/store/transactions.md", "transaction") {
		_, err := ParseTxn([]byte(example.Text))
		require.NoError(t, err, example.Text)
	}
}

// The default increment is the same as for "kvclient incr" and POST /v1/incr.
func TestIncrementDefaultsToOne(t *testing.T) {
	got, err := ParseTxn([]byte(`{"then":[{"increment":{"key":"n"}},{"increment":{"key":"n","by":0}}]}`))
	require.NoError(t, err)
	require.Equal(t, int64(1), got.GetThenOps()[0].GetIncrement().GetDelta())
	require.Zero(t, got.GetThenOps()[1].GetIncrement().GetDelta())
}

func TestTransactionParseErrorsIdentifyInvalidField(t *testing.T) {
	for in, want := range map[string]string{
		`{"than":[]}`: `input has an unknown field "than"; valid fields: compare, then, else`,
		`{"then":[{"put":{"Key":"a","value":"1"}}]}`:                       `then[0].put has an unknown field "Key"; valid fields: key, key_base64, value, value_base64, ttl_ms`,
		`{"then":[{"put":{"key":"a","value":"1","value":"2"}}]}`:           "then[0].put.value is specified more than once",
		`{"then":[{"put":{"key":"a","value":"1","value_base64":"MQ=="}}]}`: "then[0].put must have exactly one of value, value_base64",
		`{"then":[]} {}`:                                                            "line 1, column 13: invalid character '{' after top-level value",
		"{\n  \"then\": [{'put': 1}]}":                                              "line 2, column 13: invalid character",
		`{"then":[{"get":{"key":"a"`:                                                "unexpected end of JSON input",
		"{\"then\":[{\"get\":{\"key\":\"\xff\"}}]}":                                 "then[0].get.key is not valid UTF-8; send binary data as base64",
		"\xff\xfe{\x00}\x00":                                                        "UTF-16",
		`{"then":[{"get":{"key":"s\ud800"}}]}`:                                      "invalid surrogate pair",
		`{"compare":[{"key":"a","value":"1","version":1}]}`:                         "compare[0] must have exactly one of value,",
		`{"compare":[{"key":"a","exists":true,"op":"!="}]}`:                         "compare[0] must use op = with exists",
		`{"compare":[{"key":"a","value":"1","op":"~"}]}`:                            "compare[0].op must be one of !=, <, <=, =, >, >=",
		`{"compare":[{"key":"a","value":1}]}`:                                       "compare[0].value must be a string, not 1",
		`{"compare":[{"key":"a","number":"1"}]}`:                                    "compare[0].number must be an integer without a decimal point, from -9223372036854775808 to 9223372036854775807, not a string",
		`{"compare":[{"key":"a","number":3.0}]}`:                                    "not 3.0",
		`{"compare":{"key":"a","value":"1"}}`:                                       "compare must be an array, not an object",
		`{"then":[{"get":{"key":"a"}},{}]}`:                                         "then[1] must have exactly one of put, get, delete, increment, append, delete_range",
		`{"else":[{"get":{"key":"a"},"delete":{"key":"a"}}]}`:                       "else[0] must have exactly one of put,",
		`{"then":[{"put":{"key":"a","value_base64":"?"}}]}`:                         "then[0].put.value_base64 must be base64",
		`{"then":[{"increment":{"key":"a","by":"5"}}]}`:                             "then[0].increment.by must be an integer without a decimal point, from -9223372036854775808 to 9223372036854775807, not a string",
		`{"then":[{"increment":{"key":"a","by":1.5}}]}`:                             "not 1.5",
		`{"then":[{"increment":{"key":"a","by":` + strings.Repeat("9", 20) + `}}]}`: "not 99999999999999999999",
		`{"then":[{"put":{"key":"a","value":"1","ttl_ms":-1}}]}`:                    "then[0].put.ttl_ms must be an integer without a decimal point, from 0 to 18446744073709551615, not -1",
	} {
		_, err := ParseTxn([]byte(in))
		require.ErrorContains(t, err, want, in)
		require.NotRegexp(t, `strconv|Go |json:|jsontext:`, err.Error())
	}
}

// Editors and shells may add a byte order mark or white space, which must not change the result.
func TestParseTxnIgnoresByteOrderMarkAndWhitespace(t *testing.T) {
	plain, err := ParseTxn([]byte(`{"then":[{"put":{"key":"a","value":"é"}}]}`))
	require.NoError(t, err)
	for _, in := range []string{
		"\ufeff{\"then\":[{\"put\":{\"key\":\"a\",\"value\":\"é\"}}]}",
		"\r\n{\r\n\"then\": [ {\"put\": {\"value\": \"\\u00e9\", \"key\": \"a\"}} ]\r\n}\r\n",
	} {
		got, err := ParseTxn([]byte(in))
		require.NoError(t, err)
		require.True(t, proto.Equal(plain, got), in)
	}
}

// Any input is either rejected, or parses to the same transaction as its canonical form. The
// Canonical function is idempotent.
func FuzzParseTxn(f *testing.F) {
	for _, in := range []string{
		`{"compare":[{"key":"a","op":"<","value":"1"}],"then":[{"put":{"key":"a","value_base64":"/wA=","ttl_ms":5}},{"get":{"key":"b"}}]}`,
		`{"else":[{"delete":{"key":"a"}},{"increment":{"key":"n","by":-2}},{"append":{"key":"l","suffix":"x"}},{"delete_range":{"start":"a","end":""}}]}`,
		`{"then":[{"get":{"key":"s\ud800"}}]}`, "\ufeffnull", `{"then":[{"increment":{"key":"\u006e","by":-0}}]}`,
		`{"compare":[{"key":"a","op":"!=","number":-0}],"then":[{"increment":{"key":"n","min":-5}}]}`,
	} {
		f.Add([]byte(in))
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		txn, err := ParseTxn(in)
		if err != nil {
			return
		}
		canonical, err := jsonsyntax.Canonical(in)
		require.NoError(t, err)
		again, err := ParseTxn(canonical)
		require.NoError(t, err, "%s", canonical)
		require.True(t, proto.Equal(txn, again), "%s", canonical)
		fixed, err := jsonsyntax.Canonical(canonical)
		require.NoError(t, err)
		require.Equal(t, canonical, fixed)
	})
}

// The body is parsed before permissions are checked, so any caller can send a huge invalid array.
func TestArrayParsingStopsAtFirstError(t *testing.T) {
	text := []byte(`{"then":[0` + strings.Repeat(",0", 100_000) + `]}`)
	require.Less(t, testing.AllocsPerRun(1, func() {
		_, err := ParseTxn(text)
		require.ErrorContains(t, err, "then[0] must be an object")
	}), 1000.0)
}

func FuzzParseBatch(f *testing.F) {
	f.Add([]byte(`{"messages":[{"key":"a","entity":"e","sequence":1,"txn":{"then":[{"get":{"key":"b"}}]}},{"key_base64":"/w=="}]}`))
	f.Fuzz(func(t *testing.T, in []byte) {
		if messages, err := ParseBatch(in); err == nil {
			for _, m := range messages {
				require.NotEmpty(t, m.GetProcess().GetDelivery().GetFingerprint())
			}
		}
	})
}

func TestParseKeepTTLAndRefresh(t *testing.T) {
	got, err := ParseTxn([]byte(`{"then":[{"put":{"key":"a","value":"1","keep_ttl":true}},{"refresh":{"key":"b","ttl_ms":5}}]}`))
	require.NoError(t, err)
	b, err := protojson.Marshal(got)
	require.NoError(t, err)
	require.JSONEq(t, `{"thenOps":[{"putKeepTtl":{"key":"YQ==","value":"MQ=="}},{"refresh":{"key":"Yg==","ttlMs":"5"}}]}`, string(b))

	for op, want := range map[string]string{
		`"put":{"key":"a","value":"","keep_ttl":true,"ttl_ms":5}`:       "then[0].put cannot combine keep_ttl",
		`"put":{"key":"a","value":"","keep_ttl":true,"ephemeral":true}`: "then[0].put cannot combine keep_ttl",
		`"refresh":{"key":"a"}`:            "ttl_ms",
		`"refresh":{"key":"a","ttl_ms":0}`: "then[0].refresh must have a positive ttl_ms",
	} {
		_, err := ParseTxn([]byte(`{"then":[{` + op + `}]}`))
		require.ErrorContains(t, err, want, op)
	}
}

func TestParsePutNextAndInclusiveComparisons(t *testing.T) {
	got, err := ParseTxn([]byte(`{"compare":[{"key":"a","op":">=","number":1},{"key":"a","op":"<=","version":2}],
		"then":[{"put_next":{"prefix":"a/","value":"1","ttl_ms":5}},{"put_next":{"prefix_base64":"/y8=","value":""}}]}`))
	require.NoError(t, err)
	b, err := protojson.Marshal(got)
	require.NoError(t, err)
	require.JSONEq(t, `{
		"compares":[{"key":"YQ==","relation":"GREATER_OR_EQUAL","number":"1"},{"key":"YQ==","relation":"LESS_OR_EQUAL","version":"2"}],
		"thenOps":[{"putNext":{"prefix":"YS8=","value":"MQ==","ttlMs":"5"}},{"putNext":{"prefix":"/y8="}}]}`, string(b))

	for fields, want := range map[string]string{
		`"prefix":"a","value":""`:                  "then[0].put_next must have a prefix that ends in a slash",
		`"prefix":"","value":""`:                   "then[0].put_next must have a prefix that ends in a slash",
		`"key":"a/","value":""`:                    `unknown field "key"`,
		`"prefix":"a/"`:                            "value",
		`"prefix":"a/","value":"","keep_ttl":true`: `unknown field "keep_ttl"`,
	} {
		_, err := ParseTxn([]byte(`{"then":[{"put_next":{` + fields + `}}]}`))
		require.ErrorContains(t, err, want)
	}
}
