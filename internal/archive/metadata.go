package archive

import (
	"encoding/binary"
	"errors"
	"io"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvonce/kvonce/internal/canon"
)

const metadataVersion = 1

// metadata is stored atomically with every write. It lets a node detect an archive that is outdated
// or belongs to another node. Such an archive would otherwise silently lack records.
type metadata struct {
	// serial counts the writes. After each write, the count is copied to a file outside the
	// database.
	serial         uint64
	cluster, owner [16]byte
	// bound is the highest extent bound reached by a completed batch or transfer.
	bound uint64
	// cleaned is the index of the newest state whose obsolete rows may have been deleted.
	cleaned  uint64
	transfer progress
	// hidden estimates the size of the rows that were overwritten or covered by a tombstone since
	// space was last reclaimed. It has its own key, because older versions reject additional
	// fields.
	hidden uint64
}

// unknownHidden is the value of hidden after an older version has written to the archive.
const unknownHidden = 1 << 62

func (m *metadata) belongsToAnother(cluster [16]byte) bool {
	return m.serial > 0 && cluster != [16]byte{} && m.cluster != cluster
}

func (m *metadata) encode() []byte {
	b := append(append([]byte{metadataVersion}, m.cluster[:]...), m.owner[:]...)
	for _, n := range [...]uint64{m.serial, m.bound, m.cleaned} {
		b = canon.AppendUint(b, n)
	}
	return m.transfer.append(b)
}

func (m *metadata) writeTo(t *sstable.Writer) error {
	hidden := canon.AppendUint(canon.AppendUint(nil, m.serial), m.hidden)
	return errors.Join(t.Set([]byte{metadataTag}, m.encode()), t.Set([]byte{hiddenTag}, hidden))
}

func readMetadata(db *pebble.DB) (*metadata, error) {
	value, closer, err := db.Get([]byte{metadataTag})
	if errors.Is(err, pebble.ErrNotFound) {
		return &metadata{}, nil
	} else if err != nil {
		return nil, err
	}
	in, m := canon.NewReader(value), &metadata{}
	if in.Byte() != metadataVersion {
		in.Fail(errors.New("its format is unknown"))
	}
	copy(m.cluster[:], in.Fixed(len(m.cluster)))
	copy(m.owner[:], in.Fixed(len(m.owner)))
	m.serial, m.bound, m.cleaned = in.Uint(), in.Uint(), in.Uint()
	m.transfer = decodeProgress(in)
	m.hidden, err = readHidden(db, m.serial)
	return m, errors.Join(in.Done(), closer.Close(), err)
}

func readHidden(db *pebble.DB, serial uint64) (uint64, error) {
	value, closer, err := db.Get([]byte{hiddenTag})
	if errors.Is(err, pebble.ErrNotFound) {
		return unknownHidden, nil
	} else if err != nil {
		return 0, err
	}
	in := canon.NewReader(value)
	countedAt, hidden := in.Uint(), in.Uint()
	if countedAt != serial {
		hidden = unknownHidden
	}
	return hidden, errors.Join(in.Done(), closer.Close())
}

func appendChecksum(b []byte) []byte { return binary.BigEndian.AppendUint64(b, xxhash.Sum64(b)) }

// cutChecksum removes the trailing checksum from b and reports whether the checksum is valid.
func cutChecksum(b []byte) (content []byte, valid bool) {
	end := len(b) - 8
	if end < 0 || binary.BigEndian.Uint64(b[end:]) != xxhash.Sum64(b[:end]) {
		return nil, false
	}
	return b[:end], true
}

func (s *pebbleStore) readSerial() (uint64, error) {
	f, err := s.fs.Open(s.path(serialFile))
	if err != nil {
		return 0, err
	}
	b, err := io.ReadAll(f)
	if err = errors.Join(err, f.Close()); err != nil {
		return 0, err
	}
	content, valid := cutChecksum(b)
	if !valid || len(content) != 8 {
		return 0, corrupt("checksum mismatch in %s", serialFile)
	}
	return binary.BigEndian.Uint64(content), nil
}

// writeSerial replaces the serial file atomically and durably.
func (s *pebbleStore) writeSerial(serial uint64) error {
	temporary := s.path(serialFile + ".new")
	f, err := s.fs.Create(temporary, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	if _, err = f.Write(appendChecksum(binary.BigEndian.AppendUint64(nil, serial))); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := s.fs.Rename(temporary, s.path(serialFile)); err != nil {
		return err
	}
	return s.syncParent()
}

func (s *pebbleStore) syncParent() error {
	dir, err := s.fs.OpenDir(s.parent)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
