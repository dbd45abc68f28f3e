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
		`{"keys":[{"key":"a","va`: "unexpected end",
		`{"key":"a","value":"1"}`: "has no list of keys",
		`{"keys":[{"key":"a","value":""},{"key":"b"}]}`:                    "element 2 has no value; list the keys with --values",
		"\ufeff" + `{"keys":[{"value":"1"}]}`:                              "element 1 has no key",
		`{"keys":[{"key":"a","value_base64":"?"}]}`:                        "base64",
		`{"keys":[{"key":"a","value":"1","ttl_ms":18446744073709551615}]}`: "too large",
	} {
		r := kvclientWithEnv(env, input, "import")
		require.Equal(t, 2, r.code, input)
		require.Contains(t, r.stderr, want)
	}
}
