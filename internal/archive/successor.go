package archive

import (
	"errors"

	"github.com/kvonce/kvonce/inbox"
)

// This file creates the archive of a restored or recovered cluster. The archive is written before
// the new data directory is complete.

// Importer fills a new archive from a backup, in bounded memory.
type Importer struct {
	store Store
	batch []*inbox.Record
	bytes uint64
}

// NewImporter returns an importer for an empty store.
func NewImporter(s Store) *Importer { return &Importer{store: s} }

// Add buffers a record. The record is written when the batch is full or when Finish is called.
func (m *Importer) Add(r *inbox.Record) error {
	m.batch, m.bytes = append(m.batch, r), m.bytes+r.Size()
	if len(m.batch) < BatchRecords && m.bytes < BatchBytes {
		return nil
	}
	return m.flush()
}

func (m *Importer) flush() error {
	batch := m.batch
	m.batch, m.bytes = nil, 0
	if len(batch) == 0 {
		return nil
	}
	return m.store.importBatch(batch)
}

// Finish stores the remaining records, and assigns the archive to the new cluster's first state.
func (m *Importer) Finish(first State) error {
	if err := m.flush(); err != nil {
		return err
	}
	return m.store.assign(first)
}

func (s *pebbleStore) importBatch(batch []*inbox.Record) error {
	return s.write(func(w *writer) error { return w.add(batch) })
}

func (s *pebbleStore) assign(first State) error {
	if first.Extent.Bound() == 0 {
		return nil
	}
	return s.write(func(w *writer) error {
		w.cluster, w.bound, w.transfer = first.Cluster, first.Extent.Bound(), progress{}
		return w.commit()
	})
}

func (s *pebbleStore) CloneFor(parent string, owner [16]byte, first State) error {
	if first.Extent.Bound() == 0 {
		return nil
	}
	destination := &pebbleStore{parent: parent, fs: s.fs}
	err := s.read(func(db *database) error {
		if err := db.Checkpoint(destination.path(databaseDir)); err != nil {
			return err
		}
		return destination.writeSerial(s.metadata.Load().serial)
	})
	if err != nil {
		return err
	}
	clone, err := openStore(parent, s.options)
	if err != nil {
		return err
	}
	clone.options.Owner = owner
	for from := []byte{rowTag}; from != nil && err == nil; {
		from, err = clone.sweep(from, 0, func(inbox.Queue) obsolete {
			return obsolete{rowsFrom: first.Extent.Bound(), rowsBefore: endOfTime}
		})
	}
	if err == nil {
		err = clone.assign(first)
	}
	return errors.Join(err, clone.Close())
}
