package raftguard

import (
	"bytes"
	"encoding/binary"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/stretchr/testify/require"
)

// editTail applies edit to the used part of a log's only segment, and returns the segment's path.
func editTail(t *testing.T, dir string, edit func([]byte) []byte) string {
	t.Helper()
	state, err := segments{dir}.Load("")
	require.NoError(t, err)
	name := filepath.Join(dir, segment.FileName(state.Segments[0]))
	b, err := os.ReadFile(name)
	require.NoError(t, err)
	end := (len(bytes.TrimRight(b[:64<<10], "\x00")) + 7) &^ 7
	require.NoError(t, os.WriteFile(name, edit(b[:end]), 0o600))
	return name
}

// The torn data consists of small little-endian integers, which are also valid frame headers: 1 is
// an entry frame, 2 is an index frame and 3 is a commit frame.
func TestWALErasesATornAppend(t *testing.T) {
	for name, gap := range map[string]int{"start of the append lost": 8, "left by an older version": 0} {
		t.Run(name, func(t *testing.T) {
			dir := writeWAL(t, 2)
			editTail(t, dir, func(b []byte) []byte {
				b = append(b, make([]byte, gap)...)
				for i := range 1000 {
					b = binary.LittleEndian.AppendUint64(b, []uint64{3, 1, 3, 3, 2}[i%5])
				}
				return b
			})
			w, err := OpenWAL(dir)
			require.NoError(t, err)
			appendTo(t, w, 3, 3)
			require.NoError(t, w.Close())
			_, last, err := readWAL(dir)
			require.NoError(t, err)
			require.EqualValues(t, 3, last)
		})
	}
}

func TestWALDoesNotEraseCorruptEntries(t *testing.T) {
	for name, c := range map[string]struct{ corrupt, mark uint64 }{
		"covered by the end mark":      {30, 30},
		"followed by an intact append": {15, 0},
	} {
		t.Run(name, func(t *testing.T) {
			dir := writeWAL(t, 0)
			w, err := OpenWAL(dir)
			require.NoError(t, err)
			appendTo(t, w, 1, int(c.corrupt)-1)
			require.NoError(t, NewCheckedLog(w, nil).StoreLog(&raft.Log{Index: c.corrupt, Term: 3, Data: []byte("victim")}))
			appendTo(t, w, int(c.corrupt)+1, 30)
			require.NoError(t, w.end.set(c.mark))
			require.NoError(t, w.Close())
			var before []byte
			file := editTail(t, dir, func(b []byte) []byte {
				before = bytes.Replace(b, []byte("victim"), []byte("Victim"), 1)
				return before
			})
			_, _, err = readWAL(dir)
			require.ErrorAs(t, err, new(*CorruptionError))
			after, err := os.ReadFile(file)
			require.NoError(t, err)
			require.True(t, bytes.HasPrefix(after, before))
		})
	}
}
