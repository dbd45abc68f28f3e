package archive

import (
	"encoding/binary"
	"errors"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"github.com/kvonce/kvonce/internal/state/canon"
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
	// space was last reclaimed in this generation. It has its own key, because older versions reject
	// additional fields.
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
	in := canon.NewReader(value)
	m := decodeMetadata(in)
	m.hidden, err = readHidden(db, m.serial)
	return m, errors.Join(in.Done(), closer.Close(), err)
}

func decodeMetadata(in *canon.Reader) *metadata {
	m := &metadata{}
	if in.Byte() != metadataVersion {
		in.Fail(errors.New("its format is unknown"))
	}
	copy(m.cluster[:], in.Fixed(len(m.cluster)))
	copy(m.owner[:], in.Fixed(len(m.owner)))
	m.serial, m.bound, m.cleaned = in.Uint(), in.Uint(), in.Uint()
	m.transfer = decodeProgress(in)
	return m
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

func (d *disk) readSerial() (uint64, error) {
	b, err := d.readFile(d.path(serialFile))
	if err != nil {
		return 0, err
	}
	content, valid := cutChecksum(b)
	if !valid || len(content) != 8 {
		return 0, corrupt("checksum mismatch in %s", serialFile)
	}
	return binary.BigEndian.Uint64(content), nil
}

// writeSerial replaces the serial file atomically and durably.
func (d *disk) writeSerial(serial uint64) error {
	return d.replaceFile(d.path(serialFile), writeBytes(appendChecksum(binary.BigEndian.AppendUint64(nil, serial))))
}
