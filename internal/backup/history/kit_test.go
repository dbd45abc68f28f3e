package history

import (
	"bytes"
	"context"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
)

var (
	background = context.Background()
	cluster    = fsm.ID{0xc1, 15: 1}
	epoch      = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
)

// tick returns an empty command with the given time, in seconds after epoch.
func tick(index uint64, seconds int) raft.Log {
	e := fsm.Entry{Time: index, Wall: uint64(at(seconds).UnixMilli())}
	return raft.Log{Index: index, Term: 2, Type: raft.LogCommand, Data: e.Encode(nil)}
}

func at(seconds int) time.Time { return epoch.Add(time.Duration(seconds) * time.Second) }

// ticks returns the entries from first to last, one per second.
func ticks(first, last uint64) (entries []raft.Log) {
	for i := first; i <= last; i++ {
		entries = append(entries, tick(i, int(i)))
	}
	return entries
}

// putBase stores a base at an index. Only a replay would notice that it is not a backup file.
func putBase(t require.TestingT, h *History, index uint64, now time.Time) Base {
	s := fsm.New()
	_, err := s.Apply(index, 2, tick(index, int(index)).Data)
	require.NoError(t, err)
	b, err := h.PutBase(background, s, now, bytes.NewReader([]byte("the content of a base")))
	require.NoError(t, err)
	return b
}

func segments(t *testing.T, h *History, after uint64) (all []Segment) {
	for s, err := range h.Segments(t.Context(), after) {
		require.NoError(t, err)
		all = append(all, s)
	}
	return all
}
