//go:build linux

package fault

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"
	"unsafe"

	"go.etcd.io/bbolt"
)

// Part is a byte range of a file.
type Part struct{ From, To int }

// File is a file name and the byte ranges that hold live data.
type File struct {
	Name  string
	Parts []Part
}

// ReadOnStart returns the files that a stopped node will read at startup: its log, its vote, and
// the state and metadata of its newest snapshot, if any. Older snapshots and deleted log entries
// are omitted, because corrupting them has no effect.
func ReadOnStart(dataDir string) ([]File, error) {
	bolt := filepath.Join(dataDir, "raft", "raft.db")
	kept, err := boltRanges(bolt)
	if err != nil {
		return nil, err
	}
	files, err := segments(filepath.Join(dataDir, "raft", "wal"))
	if err != nil {
		return nil, err
	}
	if len(kept) > 0 {
		files = append(files, File{bolt, kept})
	}
	// The pattern excludes incomplete snapshots.
	states, err := filepath.Glob(filepath.Join(dataDir, "raft", "snapshots", "*-*-*[0-9]", "state.bin"))
	if err != nil || len(states) == 0 {
		return files, err
	}
	newest := slices.MaxFunc(states, func(a, b string) int { return slices.Compare(snapshotSortKey(a), snapshotSortKey(b)) })
	for _, name := range []string{newest, filepath.Join(filepath.Dir(newest), "meta.json")} {
		info, err := os.Stat(name)
		if err != nil {
			return nil, err
		}
		files = append(files, File{name, []Part{{0, int(info.Size())}}})
	}
	return files, nil
}

// snapshotSortKey returns the term, index and timestamp of a snapshot, parsed from its directory
// name.
func snapshotSortKey(state string) []uint64 {
	key := make([]uint64, 3)
	// A malformed name sorts as the oldest.
	_, _ = fmt.Sscanf(filepath.Base(filepath.Dir(state)), "%d-%d-%d", &key[0], &key[1], &key[2])
	return key
}

// boltRanges returns the byte range of each key-value pair in a bbolt file. The space between the
// ranges holds deleted data. Pairs in a small, inline bucket may be skipped, because bbolt can
// return a copy of such a pair, whose address is meaningless.
//
// boltRanges reads a copy of the file. The original is on a file system that this process serves
// (see lossfs), so this process must not let bbolt memory-map it.
func boltRanges(name string) (parts []Part, err error) {
	copied, err := copyOf(name)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.Remove(copied)) }()
	db, err := bbolt.Open(copied, 0o600, &bbolt.Options{ReadOnly: true, Timeout: time.Second})
	if err != nil {
		return nil, err
	}
	err = db.View(func(tx *bbolt.Tx) error {
		return tx.ForEach(func(_ []byte, b *bbolt.Bucket) error {
			return b.ForEach(func(key, value []byte) error {
				// Compute the key's offset within the memory-mapped file.
				from := int(uintptr(unsafe.Pointer(unsafe.SliceData(key))) - db.Info().Data)
				if to := from + len(key) + len(value); from >= 0 && to <= int(tx.Size()) {
					parts = append(parts, Part{from, to})
				}
				return nil
			})
		})
	})
	return parts, errors.Join(err, db.Close())
}

// copyOf copies a file to the temporary directory and returns the path of the copy.
func copyOf(name string) (copied string, err error) {
	contents, err := os.ReadFile(name)
	if err != nil {
		return "", err
	}
	f, err := os.CreateTemp("", "jepsen-copy-")
	if err != nil {
		return "", err
	}
	_, err = f.Write(contents)
	return f.Name(), errors.Join(err, f.Close())
}
