package filter

import (
	"bytes"
	"hash/crc32"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

func filled(n int) (*Filter, []Key) {
	random, f, keys := rand.NewPCG(1, 2), New(uint64(n)), make([]Key, n)
	for i := range keys {
		keys[i] = KeyOf(random.Uint64())
		f.Add(&keys[i])
	}
	return f, keys
}

func matches(f *Filter, keys []Key) (n int) {
	for i := range keys {
		if f.MayContain(&keys[i]) {
			n++
		}
	}
	return n
}

func TestSavedFilterMatchesItsKeysAndFewOthers(t *testing.T) {
	const n = 100_000
	f, _ := filled(n)
	_, keys := filled(2 * n)
	var saved bytes.Buffer
	require.NoError(t, f.Save(&saved))
	require.EqualValues(t, 0x593bf50, crc32.ChecksumIEEE(saved.Bytes()), "stored filters would no longer match")
	require.Error(t, New(n).Load(bytes.NewReader(saved.Bytes()[1:])))
	loaded := New(n)
	require.NoError(t, loaded.Load(&saved))
	require.Equal(t, n, matches(loaded, keys[:n]))
	require.InDelta(t, 0.0013, float64(matches(loaded, keys[n:]))/n, 0.0003)
}

func TestCorruptBlockStillMatchesItsKeys(t *testing.T) {
	for bit := range 8 * blockBytes {
		f, keys := filled(20)
		f.blocks[0][bit/64] ^= 1 << (bit % 64)
		f.Add(new(KeyOf(uint64(bit)))) // must not hide the corruption
		require.Equal(t, len(keys), matches(f, keys), "bit %d", bit)
	}
	f, keys := filled(20)
	clear(f.blocks)
	require.Equal(t, len(keys), matches(f, keys))
}
