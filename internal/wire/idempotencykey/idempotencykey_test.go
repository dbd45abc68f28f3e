package idempotencykey

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseAcceptsOnlyValidKeys(t *testing.T) {
	for text, want := range map[string]string{
		`"order-9527"`: "order-9527", `order-9527`: "order-9527", `"a b"`: "a b", `"a\"\\b"`: `a"\b`,
		strings.Repeat("k", 255): strings.Repeat("k", 255), `null-17`: "null-17",
	} {
		key, err := Parse(http.Header{"Idempotency-Key": {text}})
		require.NoError(t, err, text)
		require.Equal(t, want, key)
	}
	for _, text := range []string{``, `""`, `"a`, `a b`, `"a\b"`, `"a";v=1`, `"olá"`, `undefined`, `"null"`, `<nil>`, strings.Repeat("k", 256)} {
		_, err := Parse(http.Header{"Idempotency-Key": {text}})
		require.Error(t, err, text)
	}
	_, err := Parse(http.Header{"Idempotency-Key": {"a", "a"}})
	require.Error(t, err)
	_, err = Parse(http.Header{"Idempotency-Key": {"olá"}})
	require.ErrorContains(t, err, "ASCII")
}
