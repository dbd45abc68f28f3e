package fsm

import (
	"cmp"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// EntryWall returns the Wall field of an encoded entry, or 0 if its header is invalid. It does not
// read the rest of the entry.
func EntryWall(data []byte) uint64 {
	r := canon.NewReader(data)
	e := decodeEntryHeader(r)
	if r.Err() != nil {
		return 0
	}
	return e.Wall
}

// EntryWall returns the wall time of the last applied entry, in Unix milliseconds. A snapshot does
// not hold that time, so until the next entry it returns [State.Wall].
func (s *State) EntryWall() uint64 { return cmp.Or(s.entryWall, s.wall) }
