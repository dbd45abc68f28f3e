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
	file, err := os.OpenFile(filepath.Join(s.dir, segment.FileName(tail)), os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) { // the segment is listed, but its file has not been created yet
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	intact, err := scanSegment(bufio.NewReaderSize(file, 64<<10))
	if err != nil {
		return err
	}
	last := tail.BaseIndex + intact.entries - 1
	if last < mark {
		return nil
	}
	if err := rewriteSegment(file, intact.content, int64(tail.SizeLimit)); err != nil {
		return err
	}
	isFull := intact.indexStart != 0
	if !isFull {
		return nil
	}
	return s.sealFullSegment(state, last, intact.indexStart)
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
func scanSegment(source io.Reader) (intact scannedSegment, err error) {
	var (
		read                bytes.Buffer
		entries, indexStart uint64
		appendStart         int
	)
	bytesBeforeFrame := int64(segmentHeaderSize)
	for {
		_, err := io.CopyN(&read, source, bytesBeforeFrame+frameHeaderSize)
		if errors.Is(err, io.EOF) {
			return intact, nil
		}
		if err != nil {
			return intact, err
		}
		content := read.Bytes() // ends with the next frame's header
		frameStart := len(content) - frameHeaderSize
		frameType := content[frameStart]
		lengthOrChecksum := binary.LittleEndian.Uint32(content[frameStart+4:])

		switch frameType {
		case segment.FrameEntry:
			entries++
			bytesBeforeFrame = paddedLength(lengthOrChecksum)
		case segment.FrameIndex:
			indexStart = uint64(len(content))
			bytesBeforeFrame = paddedLength(lengthOrChecksum)
		case segment.FrameCommit:
			if isIntactAppend(content[appendStart:frameStart], lengthOrChecksum) {
				intact = scannedSegment{content: content, entries: entries, indexStart: indexStart}
			}
			appendStart = len(content)
			bytesBeforeFrame = 0 // a commit frame has no payload
		default:
			return intact, nil
		}
	}
}

// paddedLength rounds the length of a payload up to a multiple of the frame header size.
func paddedLength(length uint32) int64 {
	return (int64(length) + frameHeaderSize - 1) / frameHeaderSize * frameHeaderSize
}

// isIntactAppend rejects an empty append, because a real one is never empty. The integer 3 in a
// torn value looks like the commit frame of an empty append.
func isIntactAppend(frames []byte, checksum uint32) bool {
	return len(frames) > 0 && checksum == crc32.Checksum(frames, crc32.MakeTable(crc32.Castagnoli))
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
