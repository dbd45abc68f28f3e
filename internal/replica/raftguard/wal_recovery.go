package raftguard

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/coreos/etcd/pkg/fileutil"
	"github.com/hashicorp/raft-wal/segment"

	"github.com/kvonce/kvonce/internal/sys/durable"
)

// A raft-wal segment is a header followed by frames. Each frame is padded to a multiple of the
// frame header size. A frame header has the frame type in its first byte and the payload length in
// its last four bytes. Each append ends with a commit frame, which holds the append's CRC-32C in
// place of the length.
const (
	segmentHeaderSize = 32
	frameHeaderSize   = 8
)

// recoverTail makes the last segment durable up to its last intact append, and zeroes the rest of
// the segment.
//
// The library does neither. It would continue writing after an append whose fsync failed, although
// Linux keeps such data readable only in the page cache and never writes it again. The library
// would also parse the remains of a torn append as frames. Earlier segments need no recovery,
// because they were synced before they were sealed.
//
// A log that ends before the end mark is corrupt rather than torn. It is left unchanged, and the
// caller reports the corruption.
func (s segments) recoverTail(mark uint64) (err error) {
	if err := durable.SyncDir(s.dir); err != nil { // makes the segment list and the last segment's name durable
		return err
	}
	state, err := s.Load("")
	if err != nil || len(state.Segments) == 0 {
		return err
	}
	tail := state.Segments[len(state.Segments)-1]
	if !tail.SealTime.IsZero() {
		return nil
	}
	f, err := os.OpenFile(filepath.Join(s.dir, segment.FileName(tail)), os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) { // the segment is listed, but its file has not been created yet
		return nil
	} else if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	found, err := scanSegment(bufio.NewReaderSize(f, 64<<10))
	if err != nil {
		return err
	}
	last := tail.BaseIndex + found.entries - 1
	if last < mark {
		return nil
	}
	if err := rewriteSegment(f, found.content, int64(tail.SizeLimit)); err != nil || found.indexStart == 0 {
		return err
	}
	return s.sealFullSegment(state, last, found.indexStart)
}

// scannedSegment describes a segment up to the end of an append.
type scannedSegment struct {
	content    []byte
	entries    uint64
	indexStart uint64 // offset of the index that ends a full segment, or 0
}

// scanSegment reads a segment up to the last append that has a valid checksum. If an earlier append
// is invalid, it is corrupt. scanSegment includes such an append in the result, so that the
// entries' own checksums detect the corruption.
func scanSegment(r io.Reader) (intact scannedSegment, err error) {
	var (
		read                bytes.Buffer
		entries, indexStart uint64
		appendStart         int
	)
	for skip := int64(segmentHeaderSize); ; {
		if _, err := io.CopyN(&read, r, skip+frameHeaderSize); errors.Is(err, io.EOF) {
			return intact, nil
		} else if err != nil {
			return intact, err
		}
		b, at := read.Bytes(), read.Len()-frameHeaderSize
		field := binary.LittleEndian.Uint32(b[at+4:])
		skip = (int64(field) + frameHeaderSize - 1) &^ (frameHeaderSize - 1)
		switch b[at] {
		case segment.FrameEntry:
			entries++
		case segment.FrameIndex:
			indexStart = uint64(len(b))
		case segment.FrameCommit:
			// Ignore empty appends, because a real append is never empty. The integer 3 in a torn
			// value looks like the commit frame of an empty append.
			if at > appendStart && field == crc32.Checksum(b[appendStart:at], crc32.MakeTable(crc32.Castagnoli)) {
				intact = scannedSegment{b, entries, indexStart}
			}
			appendStart, skip = len(b), 0
		default:
			return intact, nil
		}
	}
}

// rewriteSegment writes a segment's content back in place and zeroes the rest of the file.
// Rewriting in place needs no extra disk space, and an interruption leaves the content unchanged.
func rewriteSegment(f *os.File, content []byte, size int64) error {
	if _, err := f.WriteAt(content, 0); err != nil {
		return err
	}
	if err := f.Truncate(int64(len(content))); err != nil {
		return err
	}
	// Ignore errors so that a node with a full disk can still start. Without preallocation, appends
	// grow the file.
	_ = fileutil.Preallocate(f, size, true)
	return f.Sync()
}
