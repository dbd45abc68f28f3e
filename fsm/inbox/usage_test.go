package inbox

import (
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestUsageMatchesAMapAsConsumersAlternate(t *testing.T) {
	consumers := []ConsumerKey{{Name: "a"}, {Name: "b"}, {Scope: ScopeHTTP, Name: "a"}}
	check := func(b *Inbox, want map[ConsumerKey]uint64) {
		listed := map[ConsumerKey]uint64{}
		for k, u := range b.Usages {
			listed[k] = u.Bytes
		}
		require.Equal(t, want, listed)
		for _, k := range consumers {
			require.Equal(t, want[k], b.ConsumerUsage(k).Bytes)
		}
	}
	b, want, random := New(), map[ConsumerKey]uint64{}, rand.New(rand.NewPCG(1, 2))
	for range 500 {
		copied, before := b.Copy(), maps.Clone(want)
		k, bytes := consumers[random.IntN(len(consumers))], random.Uint64N(3)
		b.addUsage(k, Usage{Bytes: bytes - want[k]})
		if want[k] = bytes; bytes == 0 {
			delete(want, k)
		}
		check(b, want)
		check(copied, before)
	}
}
