// Package history implements the stored form of the continuous backup: the bases and log segments
// of one cluster in an object store, their encryption, and their retention.
// internal/backup/DESIGN.md describes the formats.
//
// Objects are immutable, and several nodes may write and prune a history at the same time without a
// lock. Objects whose names do not parse are never read or deleted.
package history

import (
	"encoding/hex"
	"fmt"
	"sync"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
)

// History is one cluster's part of a store. It is safe for concurrent use.
type History struct {
	store      objectstore.Store
	cluster    fsm.ID
	prefix     string
	recipients []age.Recipient
	encoder    func() *zstd.Encoder
	decoder    func() *zstd.Decoder
}

// New returns a cluster's history, without any I/O. New objects are encrypted if there are
// recipients.
func New(store objectstore.Store, cluster fsm.ID, recipients []age.Recipient) *History {
	return &History{store, cluster, hex.EncodeToString(cluster[:]) + "/", recipients,
		sync.OnceValue(newEncoder), sync.OnceValue(newDecoder)}
}

// Prefix returns the start of the names of the cluster's objects: its ID in hexadecimal and a
// slash.
func (h *History) Prefix() string { return h.prefix }

// CorruptError reports that an object is not what its name or manifest describes.
type CorruptError struct{ Name, Reason string }

func (e *CorruptError) Error() string { return fmt.Sprintf("%s is corrupt: %s", e.Name, e.Reason) }

func corrupt(name, format string, args ...any) error {
	return &CorruptError{name, fmt.Sprintf(format, args...)}
}

// FormatError reports an object that a newer version wrote.
type FormatError struct {
	Name   string
	Format uint64
}

func (e *FormatError) Error() string {
	return fmt.Sprintf("%s has format %d, but this version supports up to %d; use a newer version", e.Name, e.Format, format)
}
