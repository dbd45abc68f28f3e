package kvjson

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestEveryDocumentHasTheDepthLimit(t *testing.T) {
	parsers := map[string]func(nested string) error{
		"transaction": func(nested string) error {
			_, err := ParseTxn([]byte(`{"then":` + nested))
			return err
		},
		"inbox call": func(nested string) error {
			_, err := ParseCall("process", []byte(`{"txn":`+nested))
			return err
		},
		"batch": func(nested string) error {
			_, err := ParseBatch([]byte(`{"messages":` + nested))
			return err
		},
		"key of a listing": func(nested string) error {
			_, err := CheckListing(strings.NewReader(`{"keys":[{"key":"a","value":"","version":` + nested + `]}`))
			return err
		},
		"ignored field of a listing": func(nested string) error {
			_, err := CheckListing(strings.NewReader(`{"keys":[],"revision":` + nested))
			return err
		},
	}
	for name, parse := range parsers {
		for _, depth := range []int{100, 10_001} {
			unclosed := strings.Repeat(`{"name":`, depth)
			for _, nested := range []string{unclosed, unclosed + "1" + strings.Repeat("}", depth+1)} {
				err := parse(nested)
				require.Error(t, err, name)
				require.Less(t, len(err.Error()), 100, name)
				require.ErrorContains(t, err, "nested more than 100 levels deep", name)
			}
		}
	}
}

func TestBracketsInAStringAreNotNesting(t *testing.T) {
	_, err := ParseTxn([]byte(`{"then":[{"put":{"key":"\"","value":"` + strings.Repeat("[", 200) + `"}}]}`))
	require.NoError(t, err)
}

// repeated is an endless stream of one byte.
type repeated byte

func (r repeated) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = byte(r)
	}
	return len(p), nil
}

func TestListingStopsReadingAtAnOversizedItem(t *testing.T) {
	for _, start := range []string{`{"keys":[{"key":"a","value":"`, `{"revision":"`, `{"`} {
		rest := &io.LimitedReader{R: repeated('x'), N: 40 << 20}
		_, err := CheckListing(io.MultiReader(strings.NewReader(start), rest))
		require.ErrorContains(t, err, "exceeds the limit of 33554432 bytes", start)
		require.Positive(t, rest.N)
	}
}

func TestListingMayHoldTheLargestValuesWithEveryByteEscaped(t *testing.T) {
	slow.Test(t)
	item := `{"key":"a","value":"` + strings.Repeat(`\u0000`, 4<<20) + `"}`
	count, err := CheckListing(strings.NewReader(`{"keys":[` + item + "," + item + `]}`))
	require.NoError(t, err)
	require.Equal(t, 2, count)
}
