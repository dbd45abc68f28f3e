package archive

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/inbox"
)

// After a restart, only the manifest's last record has Pebble's sequence number. Without that number,
// compacted keys stay visible and all others disappear, so the serial alone can look current.
func TestStartupRejectsAManifestThatHidesRows(t *testing.T) {
	t.Parallel()
	truncate := func(b []byte) []byte { return b[:len(b)-1] }
	flip := func(b []byte) []byte { b[len(b)-1] ^= 1; return b }
	for name, x := range map[string]struct {
		capacity uint64
		damage   func([]byte) []byte
	}{
		"generation 0":      {0, truncate},
		"open generation":   {100, truncate},
		"closed generation": {10, truncate},
		"flipped bit":       {100, flip},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, newFS(t))
			if x.capacity > 0 {
				f.divide(x.capacity)
			}
			f.fill(0, 5)
			f.fill(5, 10)
			g := f.store.catalog.list()[0]
			require.NoError(t, g.Compact(t.Context(), []byte{metadataTag}, []byte{hiddenTag}, false))
			for range 2 { // The second start has nothing left to compact.
				require.NoError(t, f.reopen())
				require.True(t, f.requireNeverNew(10))
			}
			require.NoError(t, f.store.Close())

			names, err := f.fs.List(g.dir)
			require.NoError(t, err)
			for _, name := range names {
				if path := f.fs.PathJoin(g.dir, name); strings.HasPrefix(name, "MANIFEST-") {
					writeFile(t, f.fs, path, x.damage(readFile(t, f.fs, path)))
				}
			}
			require.ErrorIs(t, f.reopen(), inbox.ErrArchiveCorrupt)
		})
	}
}
