package inbox

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Keys that share long prefixes or differ only in trailing zero bytes look alike 8 bytes at a time.
func TestSortByMessageMatchesStringOrder(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	prefixes := []string{"k", "order-2026-", strings.Repeat("\xff", 16), strings.Repeat("p", MaxMessageKeyBytes-24)}
	var items []sortItem
	var want, got []string
	for range 2000 {
		key := prefixes[random.IntN(len(prefixes))]
		for range random.IntN(4) {
			key += []string{"\x00", "a", "\xff"}[random.IntN(3)]
		}
		key += strings.Repeat("\x00", random.IntN(20))
		items, want = append(items, sortItem{record: &Record{Key: Key{Message: key}}}), append(want, key)
	}
	sortByMessage(items, 0)
	for _, it := range items {
		got = append(got, it.record.Message)
	}
	slices.Sort(want)
	require.Equal(t, want, got)
}
