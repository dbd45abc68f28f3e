package raftguard

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/kvonce/kvonce/internal/sys/durable"
)

const endFile = "end"

// endMark is a file that records the index of the last stored log entry. The file is written after
// the entry and is not fsynced, so after a power failure the mark may be behind the log, but never
// ahead of the log.
type endMark struct {
	file        *os.File
	indexAtOpen uint64 // the recorded index when the file was opened
}

func createEndMark(dir string) error {
	return durable.WriteFile(filepath.Join(dir, endFile), encodeMark(0))
}

func encodeMark(index uint64) []byte {
	b := binary.BigEndian.AppendUint64(nil, index)
	return appendSum(b, sumOfValue([]byte(endFile), b))
}

func openEndMark(dir string) (*endMark, error) {
	f, err := os.OpenFile(filepath.Join(dir, endFile), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(io.LimitReader(f, 64))
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	content, sum, ok := cutSum(b)
	if !ok || len(content) != 8 || sum != sumOfValue([]byte(endFile), content) {
		return nil, errors.Join(&CorruptionError{f.Name(), "checksum mismatch"}, f.Close())
	}
	return &endMark{f, binary.BigEndian.Uint64(content)}, nil
}

// set records index. The entry at index must already be on disk.
func (m *endMark) set(index uint64) error {
	_, err := m.file.WriteAt(encodeMark(index), 0)
	return err
}

// lower moves the mark back to index and fsyncs the file. It must be called before the entries
// after index are deleted.
func (m *endMark) lower(index uint64) error {
	if err := m.set(index); err != nil {
		return err
	}
	return m.file.Sync()
}

// Close closes the file.
func (m *endMark) Close() error { return m.file.Close() }
