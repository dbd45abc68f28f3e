package raftguard

import (
	"time"

	"github.com/hashicorp/raft-wal/types"
)

// sealFullSegment seals a full last segment and adds a new one to the segment list. The library
// does this in the background, after the append that fills a segment. If the process exits first,
// the library reopens the full segment and rejects every append.
func (s segments) sealFullSegment(state types.PersistentState, last, indexStart uint64) error {
	tail := &state.Segments[len(state.Segments)-1]
	tail.SealTime = time.Now()
	tail.MaxIndex = last
	tail.IndexStart = indexStart

	next := types.SegmentInfo{
		ID:         state.NextSegmentID,
		BaseIndex:  last + 1,
		MinIndex:   last + 1,
		SizeLimit:  tail.SizeLimit,
		Codec:      tail.Codec,
		CreateTime: time.Now(),
	}
	state.Segments = append(state.Segments, next)
	state.NextSegmentID++
	return s.CommitState(state)
}
