package raftguard

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"syscall"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	bolterrors "go.etcd.io/bbolt/errors"
)

// CorruptionError reports that data read from disk is corrupt.
type CorruptionError struct {
	// What identifies the corrupt data, such as "log entry 17".
	What string
	// Why describes the corruption, such as "checksum mismatch".
	Why string
}

func (e *CorruptionError) Error() string { return fmt.Sprintf("%s is corrupt: %s", e.What, e.Why) }

// IsSystemError reports whether the operating system failed an operation on a file that exists.
// Such an error proves nothing about the file's content.
func IsSystemError(err error) bool {
	_, ok := errors.AsType[syscall.Errno](err)
	return ok && !errors.Is(err, fs.ErrNotExist)
}

// A checksum is appended to the content as one byte that identifies the scheme, followed by an
// xxHash64 sum.
const (
	sumScheme = 1
	sumSize   = 1 + 8
)

// CheckedLog adds a checksum to each log entry, because the log store has no checksums. Without
// them, a node would apply an entry that has a flipped bit on disk and replicate it to lagging
// nodes. The corrupt entry could then spread to a majority.
type CheckedLog struct {
	raft.LogStore
	fatal func(error)
}

// NewCheckedLog wraps the innermost log store. When GetLog cannot read an entry, it calls fatal,
// with a *CorruptionError if the entry is corrupt. It does so before returning the error, because
// Raft would panic on that error.
func NewCheckedLog(inner raft.LogStore, fatal func(error)) *CheckedLog {
	return &CheckedLog{LogStore: inner, fatal: fatal}
}

// IsMonotonic implements raft.MonotonicLogStore.
func (c *CheckedLog) IsMonotonic() bool { return isMonotonic(c.LogStore) }

// StoreLog implements raft.LogStore.
func (c *CheckedLog) StoreLog(l *raft.Log) error { return c.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore. It stores a copy of each entry with the checksum appended to
// Extensions.
func (c *CheckedLog) StoreLogs(logs []*raft.Log) error {
	sealed := make([]*raft.Log, len(logs))
	for i, entry := range logs {
		copied := *entry
		extensions := append([]byte(nil), entry.Extensions...) // Raft may still use the original
		copied.Extensions = appendSum(extensions, sumOfLog(entry))
		sealed[i] = &copied
	}
	return c.LogStore.StoreLogs(sealed)
}

// GetLog implements raft.LogStore.
func (c *CheckedLog) GetLog(index uint64, out *raft.Log) error {
	err := c.read(index, out)
	_, isCorrupt := err.(*CorruptionError)
	if isCorrupt || IsSystemError(err) {
		c.fatal(err)
		<-time.After(panicGrace)
	}
	return err
}

func (c *CheckedLog) read(index uint64, out *raft.Log) error {
	what := fmt.Sprintf("log entry %d", index)
	// BoltDB's store would decode into the buffers of out, which Raft's log cache may share.
	*out = raft.Log{}
	err := c.LogStore.GetLog(index, out)
	switch {
	case errors.Is(err, raft.ErrLogNotFound), isStoreClosed(err):
		return err
	case IsSystemError(err):
		return fmt.Errorf("cannot read %s (%w); check the disk, then restart the node", what, err)
	case err != nil:
		return &CorruptionError{what, err.Error()} // the entry cannot be decoded
	}
	extensions, sum, ok := cutSum(out.Extensions)
	out.Extensions = extensions
	switch {
	case !ok:
		return &CorruptionError{what, "missing checksum"}
	case out.Index != index:
		return &CorruptionError{what, fmt.Sprintf("stored index is %d", out.Index)}
	case sum != sumOfLog(out):
		return &CorruptionError{what, "checksum mismatch"}
	}
	return nil
}

func isStoreClosed(err error) bool {
	return errors.Is(err, bolterrors.ErrDatabaseNotOpen) || errors.Is(err, wal.ErrClosed)
}

// Verify reads the whole log and returns the term of the last entry, or 0 if the log is empty. It
// returns a *CorruptionError if an entry is missing or corrupt. A node calls it at startup, before
// applying any entry.
func (c *CheckedLog) Verify() (lastTerm uint64, err error) {
	first, err := c.FirstIndex()
	if err != nil || first == 0 {
		return 0, err
	}
	last, err := c.LastIndex()
	if err != nil {
		return 0, err
	}
	for index := first; index <= last; index++ {
		var entry raft.Log
		err := c.read(index, &entry)
		if err == raft.ErrLogNotFound {
			return 0, &CorruptionError{fmt.Sprintf("log entry %d", index), "it is missing"}
		}
		if err != nil {
			return 0, err
		}
		lastTerm = entry.Term
	}
	return lastTerm, nil
}

func sumOfLog(l *raft.Log) uint64 {
	var h xxhash.Digest
	h.Reset()
	head := binary.BigEndian.AppendUint64(nil, l.Index)
	head = binary.BigEndian.AppendUint64(head, l.Term)
	head = append(head, byte(l.Type))
	head = binary.BigEndian.AppendUint64(head, uint64(len(l.Data)))
	_, _ = h.Write(head) // writing to a hash never fails
	_, _ = h.Write(l.Data)
	_, _ = h.Write(l.Extensions)
	return h.Sum64()
}

func appendSum(b []byte, sum uint64) []byte {
	return binary.BigEndian.AppendUint64(append(b, sumScheme), sum)
}

// cutSum splits b into its content and its checksum. Empty content is returned as nil, to match the
// value originally stored.
func cutSum(b []byte) (content []byte, sum uint64, ok bool) {
	contentSize := len(b) - sumSize
	if contentSize < 0 || b[contentSize] != sumScheme {
		return nil, 0, false
	}
	if contentSize > 0 {
		content = b[:contentSize:contentSize]
	}
	return content, binary.BigEndian.Uint64(b[contentSize+1:]), true
}

// CheckedStable adds a checksum to stored terms and votes. A node that reads a corrupt term or vote
// could vote twice in one term.
type CheckedStable struct{ raft.StableStore }

// NewCheckedStable wraps the innermost stable store.
func NewCheckedStable(inner raft.StableStore) *CheckedStable { return &CheckedStable{inner} }

// Set implements raft.StableStore.
func (c *CheckedStable) Set(key, value []byte) error {
	copied := append([]byte(nil), value...)
	return c.StableStore.Set(key, appendSum(copied, sumOfValue(key, value)))
}

// Get implements raft.StableStore. It returns a *CorruptionError if the value is corrupt.
func (c *CheckedStable) Get(key []byte) ([]byte, error) {
	stored, err := c.StableStore.Get(key)
	if err != nil || len(stored) == 0 { // the in-memory store returns an empty value for a missing key
		return stored, err
	}
	value, sum, ok := cutSum(stored)
	if !ok || sum != sumOfValue(key, value) {
		return nil, &CorruptionError{"Raft " + string(key), "checksum mismatch"}
	}
	return value, nil
}

// SetUint64 implements raft.StableStore.
func (c *CheckedStable) SetUint64(key []byte, v uint64) error {
	return c.Set(key, binary.BigEndian.AppendUint64(nil, v))
}

// GetUint64 implements raft.StableStore.
func (c *CheckedStable) GetUint64(key []byte) (uint64, error) {
	v, err := c.Get(key)
	switch {
	case err != nil:
		return 0, err
	case len(v) == 0:
		return 0, nil
	case len(v) != 8:
		return 0, &CorruptionError{"Raft " + string(key), fmt.Sprintf("value has %d bytes, expected 8", len(v))}
	}
	return binary.BigEndian.Uint64(v), nil
}

// Verify checks that the stored term and vote are readable. It also checks that the stored term is
// not lower than the term of the vote or of the last log entry. A node that has lost its term has
// lost its votes too.
func (c *CheckedStable) Verify(lastTerm uint64) error {
	term, err := zeroIfNotFound(c.GetUint64([]byte(keyTerm)))
	if err != nil {
		return err
	}
	votes := NewVoteStore(c)
	voteTerm, err := zeroIfNotFound(votes.GetUint64([]byte(keyVoteTerm)))
	if err != nil {
		return err
	}
	if newest := max(lastTerm, voteTerm); term < newest {
		why := fmt.Sprintf("stored term is %d, but a vote or log entry has term %d", term, newest)
		return &CorruptionError{"Raft term", why}
	}
	return nil
}

// isNotFound reports whether a stable store lacks a key. Stores have no sentinel error for that, so
// it matches the text, as Raft does.
func isNotFound(err error) bool { return err != nil && err.Error() == "not found" }

// zeroIfNotFound converts a "not found" error into the value 0.
func zeroIfNotFound(v uint64, err error) (uint64, error) {
	if isNotFound(err) {
		return 0, nil
	}
	return v, err
}

func sumOfValue(key, v []byte) uint64 {
	var h xxhash.Digest
	h.Reset()
	_, _ = h.Write(binary.BigEndian.AppendUint64(nil, uint64(len(key)))) // writing to a hash never fails
	_, _ = h.Write(key)
	_, _ = h.Write(v)
	return h.Sum64()
}
