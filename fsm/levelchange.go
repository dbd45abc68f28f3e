package fsm

import (
	"slices"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// raiseLevelVersion is the first byte of an entry that raises the feature level. The new level
// directly follows this byte, and all future versions must keep this layout.
const raiseLevelVersion = 2

// LevelChange records an increase of the feature level. The state keeps all of them, which shows
// the level at which a record was written.
type LevelChange struct {
	// Level is the new level, at least 2.
	Level uint64
	// Index is the entry's log index. Time and Wall are its cluster and wall time in milliseconds.
	Index, Time, Wall uint64
}

// NewLevelOf returns the new feature level that an encoded entry specifies, or 0 if the entry does
// not raise the level. It also accepts entries written by later versions.
func NewLevelOf(entry []byte) uint64 {
	if len(entry) == 0 || entry[0] != raiseLevelVersion {
		return 0
	}
	return canon.NewReader(entry[1:]).Uint()
}

// raiseLevel sets the feature level to the given level if that is higher than the current one. It
// copies the history before appending, because copies of the state share the history slice.
func (s *State) raiseLevel(to uint64) {
	if s.initialized && to > s.Level() {
		change := LevelChange{Level: to, Index: s.index, Time: s.time, Wall: s.entryWall}
		s.levelChanges = append(slices.Clip(s.levelChanges), change)
		s.applyRetentionSettings()
		s.applyExpiryRules()
	}
}

// appendLevelChanges appends the feature level history. It appends nothing if the level was never
// raised, which preserves the encoding of the first release.
func appendLevelChanges(b []byte, levelChanges []LevelChange) []byte {
	return canon.AppendLater(b, levelChanges, func(r *LevelChange, b []byte) []byte {
		for _, n := range [...]uint64{r.Level, r.Index, r.Time, r.Wall} {
			b = canon.AppendUint(b, n)
		}
		return b
	})
}

func decodeLevelChanges(r *canon.Reader) []LevelChange {
	last := uint64(1)
	return canon.ReadLater(r, func(r *canon.Reader) LevelChange {
		x := LevelChange{Level: r.Uint(), Index: r.Uint(), Time: r.Uint(), Wall: r.Uint()}
		if x.Level <= last {
			r.Fail(canon.ErrNotCanonical)
		}
		last = x.Level
		return x
	})
}
