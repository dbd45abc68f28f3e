package fsm

import (
	"errors"
	"io"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// A local snapshot does not contain the archived messages themselves. It stores their extent, which
// describes the part of the archive that is in use. The extent directly follows the head record. If
// nothing is archived, a local snapshot has the same format as at feature levels 1 and 2.

var errNeedsArchive = errors.New("it refers to a node's message archive, so it cannot be read on its own")

func describesExtent(kind byte) bool { return kind == inbox.KindBound || kind == inbox.KindSegment }

// WriteLocalSnapshot is like [State.WriteSnapshot], but writes a reference to the archived messages
// instead of the messages themselves. It does not read the archive.
func (s *State) WriteLocalSnapshot(w io.Writer) error {
	return s.writeSnapshot(w, s.inbox.Extent(), s.inbox.MemoryRecords)
}

// ReadLocalSnapshot is like [ReadSnapshot], but also accepts snapshots from
// [State.WriteLocalSnapshot]. The caller must then provide the archived messages with
// [State.UseArchive].
func ReadLocalSnapshot(r io.Reader) (*State, error) {
	s := New()
	extent := inbox.NewExtent()
	load := func(kind byte, b []byte) error {
		if describesExtent(kind) {
			return extent.Load(kind, b)
		}
		return s.loadRecord(kind, b)
	}
	finish := func() (uint64, error) { return s.loadExtent(extent) }
	if err := readRecords(r, s.loadHead, load, finish); err != nil {
		return nil, err
	}
	return s, nil
}

func (s *State) loadExtent(e inbox.Extent) (digest uint64, err error) {
	if e.Bound() > s.time {
		return 0, errors.New("the archive bound is later than cluster time")
	}
	err = s.inbox.LoadExtent(e)
	return s.Digest(), err
}

// SnapshotExtent identifies the archived messages that a local snapshot refers to.
type SnapshotExtent struct {
	ClusterID ID
	Index     uint64
	Extent    inbox.Extent
}

// ReadExtent returns the extent of a local snapshot. It reads only the start of the snapshot, so it
// cannot verify the checksum.
func ReadExtent(r io.Reader) (SnapshotExtent, error) {
	s := New()
	extent := inbox.NewExtent()
	in := openSnapshot(r, s.loadHead)
	for in.err == nil {
		kind, b := in.record()
		if in.err != nil || !describesExtent(kind) {
			break
		}
		in.check(extent.Load(kind, b))
	}
	return SnapshotExtent{s.clusterID, s.index, extent}, in.err
}

// ImportSnapshot is like [ReadSnapshot], but passes finished messages to the archive callback, in
// queue order, instead of keeping them in memory. The messages must be treated as unverified until
// ImportSnapshot returns without an error. Snapshots below feature level 3 are loaded entirely into
// memory.
func ImportSnapshot(r io.Reader, archive func(*inbox.Record) error) (*State, error) {
	return ImportSnapshotWith(r, func(*State) {}, archive)
}

// ImportSnapshotWith is like [ImportSnapshot], but first calls begin with the incomplete state, of
// which only the feature level and the settings may be read.
func ImportSnapshotWith(r io.Reader, begin func(*State), archive func(*inbox.Record) error) (*State, error) {
	s := New()
	var importer *inbox.Importer
	loadHead := func(b []byte) error {
		err := s.loadHead(b)
		importer = inbox.NewImporter(s.inbox, s.time)
		begin(s)
		return err
	}
	load := func(kind byte, b []byte) error {
		if kind != inbox.KindFinished {
			return s.loadRecord(kind, b)
		}
		record, err := importer.Import(b)
		if record == nil {
			return err
		}
		return archive(record)
	}
	err := readRecords(r, loadHead, load, func() (uint64, error) { return s.loadExtent(importer.Extent()) })
	if err != nil {
		return nil, err
	}
	return s, nil
}
