package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

// TestDocumentedContinuousBackup in cmd/kvnode imports keys into a cluster.
func TestImportRejectsABadListingBeforeItConnects(t *testing.T) {
	env := []string{"KVCLIENT_ENDPOINTS=" + freeport.Address(freeport.Block(t))}
	for input, want := range map[string]string{
		``:                        "expected the output of 'kvclient list --values -o json'",
		"a\t1\n":                  "expected the output of 'kvclient list --values -o json'",
		`{"keys":[{"key":"a","va`: "JSON",
		`{"key":"a","value":"1"}`: "must have keys",
		`{"keys":[{"key":"a","value":"","ttl_ms":null},{"key":"b"}]}`:      "keys[1] has no value; list the keys with --values",
		"\ufeff" + `{"keys":[{"value":"1"}]}`:                              "keys[0] must have exactly one of key, key_base64",
		`{"keys":[{"key":"","value":"1"}]}`:                                "keys[0] has an empty key",
		`{"keys":[{"key":"a","value_base64":"?"}]}`:                        "base64",
		`{"keys":[{"key":"a","value":"1","ttl_ms":18446744073709551615}]}`: "too large",
		`{"keys":[{"key":"Jos` + "\xe9" + `","value":"1"}]}`:               "UTF-8",
		`{"keys":[{"key":"a","value":"1","ttl":60}]}`:                      `unknown field "ttl"`,
		`{"keys":[{"key":"a","value":"1"},{"key":"a","value":"2"}]}`:       "keys[1] repeats a key with another value",
	} {
		r := kvclientWithEnv(env, input, "import")
		require.Equal(t, 2, r.code, input)
		require.Contains(t, r.stderr, want)
	}
}
