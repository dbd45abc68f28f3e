package jsonsyntax

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEquivalentJSONHasSameCanonicalForm(t *testing.T) {
	canonical := func(in string) string {
		input := []byte(in)
		b, err := Canonical(input)
		require.NoError(t, err)
		require.Equal(t, in, string(input), "the input was modified")
		return string(b)
	}
	want := `{"else":[{"increment":{"by":9007199254740993,"key":"é"}}],"then":[]}`
	require.Equal(t, want, canonical(want))
	require.Equal(t, want, canonical("\ufeff{\"then\" : [ ],\n\"else\":[{\"increment\":{\"key\":\"\\u00e9\",\"by\":9007199254740993}}]} \n"))
	require.NotEqual(t, want, canonical(strings.Replace(want, "993", "992", 1)))
	require.NotEqual(t, canonical(`{"eur":1234567890123456.78}`), canonical(`{"eur":1234567890123456.79}`), "the numbers differ although they round to the same float64")
	for _, in := range []string{"", "{", `{"a":1,"a":1}`, `"\ud800"`} {
		_, err := Canonical([]byte(in))
		require.Error(t, err, in)
	}
	nested := func(depth int) string {
		return strings.Repeat(`{"b":[`, depth/2) + `"}]\"}]"` + strings.Repeat(`],"a":0}`, depth/2)
	}
	require.True(t, strings.HasPrefix(canonical(nested(maxDepth)), `{"a":0,"b":[{"a":0,`))
	_, err := Canonical([]byte(nested(maxDepth + 2)))
	require.Error(t, err, "deep nesting is too expensive to canonicalize")
	canonical("[" + strings.Repeat(nested(maxDepth/2)+",", maxDepth) + "0]")
}
