//go:build linux

package fault

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// checksumSize is the size in bytes of the checksum that follows the WAL's segment list.
const checksumSize = 9

// segments returns the byte ranges of the entries in the WAL segment files, or nil if there is no
// WAL. It omits deleted entries and the unused space after the last entry.
func segments(dir string) ([]File, error) {
	b, err := os.ReadFile(filepath.Join(dir, "segments"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	var list types.PersistentState
	if err := json.Unmarshal(b[:max(0, len(b)-checksumSize)], &list); err != nil {
		return nil, err
	}
	var files []File
	for _, s := range list.Segments {
		name := filepath.Join(dir, segment.FileName(s))
		b, err := os.ReadFile(name)
		if err != nil {
			return nil, err
		}
		if entries := frames(b, s); len(entries) > 0 {
			files = append(files, File{name, entries})
		}
	}
	return files, nil
}

// frames returns the byte ranges of the entries in a segment file. In raft-wal v0.4.2, the file
// consists of a 32-byte header followed by frames. Each frame has an 8-byte header and is padded to
// a multiple of 8 bytes.
func frames(b []byte, s types.SegmentInfo) (entries []Part) {
	const head = 8
	index := s.BaseIndex
	for at := 32; at+head <= len(b) && b[at] != segment.FrameInvalid; {
		size := 0
		if b[at] != segment.FrameCommit {
			size = int(binary.LittleEndian.Uint32(b[at+4:]))
		}
		if b[at] == segment.FrameEntry {
			if index >= s.MinIndex && (s.MaxIndex == 0 || index <= s.MaxIndex) {
				entries = append(entries, Part{at, at + head + size})
			}
			index++
		}
		at += head + (size+head-1)/head*head
	}
	return entries
}
