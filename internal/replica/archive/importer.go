package archive

import (
	"cmp"
	"context"
	"runtime"
	"slices"
	"sync"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// sealedImportBatch is small, because it only has to carry records to a builder.
var sealedImportBatch = Size{20_000, 8 << 20}

// Importer fills a new archive from a backup, in bounded memory. If the store uses generations, it
// builds sealed ones directly, and completes several at a time. Importers may share a store.
type Importer struct {
	store Store
	batch []*inbox.Record
	size  Size

	current  chan []*inbox.Record // feeds the newest generation's builder, or is nil
	imported Size                 // in that generation
	slots    chan struct{}
	builders sync.WaitGroup
	running  context.Context
	stop     context.CancelCauseFunc
}

// NewImporter returns an importer for a store that no state uses yet.
func NewImporter(s Store) *Importer {
	m := &Importer{store: s, slots: make(chan struct{}, min(runtime.GOMAXPROCS(0), 4))}
	m.running, m.stop = context.WithCancelCause(context.Background())
	return m
}

// Add buffers the next record in queue order.
func (m *Importer) Add(r *inbox.Record) error {
	m.batch, m.size = append(m.batch, r), m.size.plus(Size{1, r.Size()})
	full := m.size.reaches(Size{BatchRecords, BatchBytes})
	if m.store.usesGenerations() {
		full = m.size.reaches(sealedImportBatch) || m.imported.plus(m.size).reaches(m.store.sizeLimit())
	}
	if !full {
		return nil
	}
	return m.writeBatch()
}

func (m *Importer) writeBatch() error {
	batch, size := m.batch, m.size
	if m.batch, m.size = nil, (Size{}); len(batch) == 0 {
		return nil
	}
	if !m.store.usesGenerations() {
		return m.store.importBatch(batch)
	}
	if m.current == nil {
		m.startGeneration()
	}
	select {
	case m.current <- batch:
	case <-m.running.Done():
	}
	if m.imported = m.imported.plus(size); m.imported.reaches(m.store.sizeLimit()) {
		m.endGeneration()
	}
	return context.Cause(m.running)
}

func (m *Importer) startGeneration() {
	batches := make(chan []*inbox.Record)
	m.slots <- struct{}{}
	m.current = batches
	m.builders.Go(func() {
		if err := m.store.importGeneration(m.running, batches); err != nil {
			m.stop(err)
		}
		<-m.slots
	})
}

func (m *Importer) endGeneration() {
	if m.current != nil {
		close(m.current)
	}
	m.current, m.imported = nil, Size{}
}

// Flush stores the remaining records.
func (m *Importer) Flush() error {
	err := m.writeBatch()
	m.endGeneration()
	m.builders.Wait()
	return cmp.Or(err, context.Cause(m.running))
}

// Finish stores the remaining records, and assigns the archive to the backup's state.
func (m *Importer) Finish(first State) error {
	if err := m.Flush(); err != nil {
		return err
	}
	return m.store.assign(first)
}

// Close discards the records that were not flushed.
func (m *Importer) Close() {
	m.stop(ErrClosed)
	m.endGeneration()
	m.builders.Wait()
}

func (s *pebbleStore) usesGenerations() bool { return s.catalog.usesGenerations() }

func (s *pebbleStore) sizeLimit() Size { return s.catalog.sizeLimit() }

func (s *pebbleStore) importBatch(batch []*inbox.Record) error {
	return s.catalog.write(func(w *writer) error { return w.add(encodeRows(batch)) })
}

func (s *pebbleStore) importGeneration(ctx context.Context, batches <-chan []*inbox.Record) error {
	return s.health.supervise(func() error {
		pace := func(int) error { return ctx.Err() }
		g, err := s.catalog.build(pace, func(b *builder) error { return b.addBatches(batches) })
		if err != nil {
			return classify(err)
		}
		return s.catalog.replaceGenerations(nil, g, func(*metadata) {})
	})
}

// addBatches adds records in queue order. That agrees with the order of row keys only among names of
// one scope and length, so a table holds one such group.
func (b *builder) addBatches(batches <-chan []*inbox.Record) error {
	byGroup := func(x, y *inbox.Record) int {
		return cmp.Or(cmp.Compare(x.Scope, y.Scope), cmp.Compare(len(x.Name), len(y.Name)))
	}
	previous := &inbox.Record{}
	for batch := range batches {
		if !slices.IsSortedFunc(batch, byGroup) {
			slices.SortStableFunc(batch, byGroup)
		}
		for _, r := range batch {
			if byGroup(previous, r) != 0 {
				if err := b.tables.end(); err != nil {
					return err
				}
			}
			if err := b.add(r); err != nil {
				return err
			}
			previous = r
		}
	}
	return nil
}
