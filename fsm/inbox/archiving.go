package inbox

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/internal/state/cow"
)

// UseArchive sets the archive that holds the records of the inbox's extent. Copies of the inbox
// share the archive.
func (b *Inbox) UseArchive(a Archive) { b.archive = a }

// Extent returns the archived part of the inbox. To get a result that does not change, call Extent
// on a copy of the inbox.
func (b *Inbox) Extent() Extent { return b.extent }

// Unarchived returns the number and size of the finished records that are in memory.
func (b *Inbox) Unarchived() (records, bytes uint64) {
	return b.counts[Completed] + b.counts[Stale] - b.extent.records, b.finishedBytes - b.extent.bytes
}

// FinishedBytesAt returns the size of the records that finished exactly at the current cluster
// time. These records cannot be archived until cluster time advances.
func (b *Inbox) FinishedBytesAt(now uint64) uint64 {
	if b.latest.since != now {
		return 0
	}
	return b.latest.bytes
}

// Archivable returns the in-memory records that finished before the current cluster time, oldest
// first. It returns no records until [Inbox.ExpireInOrder] has been called.
func (b *Inbox) Archivable(now uint64) (records []*Record) {
	if !b.inOrder {
		return nil
	}
	collect := func(r *Record) bool {
		if r.Since < now {
			records = append(records, r)
		}
		return true
	}
	b.expiring.of(KindResult).Ascend(&Record{}, collect)
	// Seek from state to state, because there may be millions of unfinished records.
	for first, ok := b.byState.Min(); ok; {
		q := first.Queue()
		if q.State.finished() {
			b.byState.Ascend(first, func(r *Record) bool { return r.Queue() == q && collect(r) })
		}
		first, ok = b.byState.Ceiling(&Record{Key: Key{ConsumerKey: q.ConsumerKey}, State: q.State + 1})
	}
	slices.SortFunc(records, func(x, y *Record) int { return cmp.Compare(x.Since, y.Since) })
	return records
}

// SplitBatch splits time-ordered records into a first batch and the rest. Once either limit is
// reached, the batch still takes the remaining records of that millisecond, so that records with
// the same timestamp stay together.
func SplitBatch(records []*Record, maxRecords, maxBytes uint64) (batch, rest []*Record) {
	var bytes uint64
	for i, r := range records {
		if i > 0 && (uint64(i) >= maxRecords || bytes >= maxBytes) && r.Since != records[i-1].Since {
			return records[:i], records[i:]
		}
		bytes += r.size()
	}
	return records, nil
}

// BoundAfter returns the [Extent.Bound] that results from archiving batch, which must not be empty.
func BoundAfter(batch []*Record) uint64 { return batch[len(batch)-1].Since + 1 }

// MarkArchived frees the memory of a batch that has been durably written to the archive. The batch
// must hold the oldest remaining records that [Inbox.Archivable] returned for this inbox or an
// earlier copy. Records with the same timestamp must be in the same batch.
func (b *Inbox) MarkArchived(batch []*Record) {
	changes := segmentChanges{}
	for _, captured := range batch {
		sum := b.records.Sum()
		r, found := b.records.Delete(captured.Key)
		switch {
		case !found: // the record expired after the batch was taken
		case r.Since != captured.Since || r.State != captured.State: // the record expired, and its key was reused
			b.records.Set(r)
		default:
			b.unindexRecord(r)
			changes.of(b, r.Queue()).add(r, sum-b.records.Sum())
		}
	}
	b.extend(changes, BoundAfter(batch))
}

// extend adds newly archived records to the extent.
func (b *Inbox) extend(changes segmentChanges, bound uint64) {
	for _, s := range changes.list {
		b.setSegment(s)
	}
	b.extent.bound = bound
}

// segmentChanges holds new versions of segments, so that a batch replaces each segment only once.
type segmentChanges struct {
	byQueue map[Queue]*segment
	list    []*segment
}

func (c *segmentChanges) of(b *Inbox, q Queue) *segment {
	if s, ok := c.byQueue[q]; ok {
		return s
	}
	if c.byQueue == nil {
		c.byQueue = map[Queue]*segment{}
	}
	s := b.segmentCopy(q)
	c.byQueue[q], c.list = s, append(c.list, s)
	return s
}

// segmentCopy returns a modifiable copy of a queue's segment, or an empty segment if the queue has
// none.
func (b *Inbox) segmentCopy(q Queue) *segment {
	if s, ok := b.extent.segment(q); ok {
		return new(*s)
	}
	return &segment{Queue: q}
}

// setSegment stores a segment, or removes it if it is empty, and updates the expiry index.
func (b *Inbox) setSegment(next *segment) {
	old, ok := b.extent.segment(next.Queue)
	if !ok {
		old = &segment{Queue: next.Queue}
	}
	b.extent.replace(old, next)
	b.moveFirst(old.firstWaiting(), next.firstWaiting())
	b.moveFirst(old.firstResultWaiting(), next.firstResultWaiting())
}

// record returns the record of a message, from memory or the archive.
func (b *Inbox) record(k *Key) (*Record, bool) {
	if r := b.tail.find(k); r != nil {
		return r, true
	}
	if r, ok := b.records.Get(*k); ok || !b.extent.hasConsumer(k.ConsumerKey) {
		return r, ok
	}
	row, err := b.archive.Find(*k, b.extent)
	mustRead(err)
	if row == nil {
		return nil, false
	}
	s, _ := b.extent.segment(row.Queue())
	return s.visibleRecord(row), true
}

// LoadExtent attaches the archived records that the inbox's snapshot refers to. Call it once, after
// [Inbox.Load] has loaded the rest of the snapshot.
func (b *Inbox) LoadExtent(e Extent) (err error) {
	b.extent.bound = e.bound
	e.segments.Ascend(&segment{}, func(s *segment) bool {
		if _, ok := b.consumers.Get(s.ConsumerKey); !ok || !b.inOrder {
			err = fmt.Errorf("archived messages of consumer %q have no consumer, or need feature level 3", s.Name)
			return false
		}
		b.setSegment(s)
		b.account(s.Queue, int64(s.records), int64(s.bytes))
		return true
	})
	return err
}

// Importer loads the KindFinished records of a self-contained snapshot without keeping them in
// memory. After the last record, pass the importer's extent to [Inbox.LoadExtent].
type Importer struct {
	inbox   *Inbox
	extent  Extent
	current segment
	last    *Record
}

// NewImporter returns an importer for the records that finished before the given cluster time.
func NewImporter(b *Inbox, before uint64) *Importer {
	m := &Importer{inbox: b, extent: NewExtent()}
	m.extent.bound = before
	return m
}

// Import decodes a record and returns it for the caller to archive. It returns nil if it loaded the
// record into memory instead.
func (m *Importer) Import(record []byte) (*Record, error) {
	r, err := m.inbox.decodeOwnFinished(record)
	switch {
	case err != nil:
		return nil, err
	case r.Since >= m.extent.bound:
		return nil, m.inbox.loadFinished(r)
	case m.last != nil && !m.last.older(r):
		return nil, fmt.Errorf("message %q of consumer %q is duplicated or out of order", r.Message, r.Name)
	case m.current.Queue != r.Queue():
		m.finishSegment()
		m.current.Queue = r.Queue()
	}
	m.current.add(r, cow.Hash(KindRecord, record))
	m.last = r
	return r, nil
}

func (m *Importer) finishSegment() {
	if m.current.records > 0 {
		m.extent.replace(&segment{}, new(m.current))
	}
	m.current = segment{}
}

// Extent returns the extent of all imported records. Nothing may be imported afterwards.
func (m *Importer) Extent() Extent {
	m.finishSegment()
	if m.extent.records == 0 {
		return NewExtent()
	}
	return m.extent
}
