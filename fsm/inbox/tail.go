package inbox

import (
	"slices"
	"strings"

	"github.com/kvonce/kvonce/internal/state/cow"
)

// maxReusedTail is the largest tail whose index is reused. Clearing a map takes time in proportion
// to the largest size that it ever had.
const maxReusedTail = 1024

// Sink adds a batch that starts at the extent bound from to the inbox's [Archive], or returns false
// and does nothing. The batch is ordered by time. A Sink runs while a log entry is being applied, so
// it must not wait for a disk.
type Sink func(from uint64, batch []*Record) bool

// tail holds the records that finished in the current millisecond, so that they reach the archive
// without passing through the inbox's tables and indexes. Expiry can ignore them, because every
// retention lasts at least a millisecond. While the tail has a sink or records, the tables have no
// finished records.
type tail struct {
	records []tailRecord // only appended to, so copies of the inbox share it
	sum     uint64

	// A copy of the inbox lacks these fields.
	sink    Sink
	index   map[Key]*Record
	scratch []byte
}

type tailRecord struct {
	*Record
	hash uint64
}

func (t *tail) copy() *tail { return &tail{records: t.records, sum: t.sum} }

func (t *tail) add(r *Record) {
	t.scratch = r.Append(t.scratch[:0])
	hash := cow.Hash(KindRecord, t.scratch)
	t.records, t.index[r.Key], t.sum = append(t.records, tailRecord{r, hash}), r, t.sum+hash
}

func (t *tail) reset() {
	if len(t.records) > maxReusedTail {
		t.index = map[Key]*Record{}
	}
	clear(t.index)
	t.records, t.sum = make([]tailRecord, 0, len(t.records)), 0
}

func (t *tail) find(k *Key) *Record {
	if t.index != nil {
		return t.index[*k]
	}
	for _, r := range t.records {
		if r.Message == k.Message && r.ConsumerKey == k.ConsumerKey {
			return r.Record
		}
	}
	return nil
}

func (t *tail) appendTo(records []*Record) []*Record {
	records = slices.Grow(records, len(t.records))
	for _, r := range t.records {
		records = append(records, r.Record)
	}
	return records
}

// list returns a queue's records after a cursor, in order.
func (t *tail) list(q Queue, after Place) (records []*Record) {
	if !q.State.finished() {
		return nil
	}
	for _, r := range t.records {
		if r.Queue() == q && after.less(r.Place()) {
			records = append(records, r.Record)
		}
	}
	slices.SortFunc(records, func(x, y *Record) int { return strings.Compare(x.Message, y.Message) })
	return records
}

// StartTail passes all archivable records to the sink. From then on, finished records wait in a
// list, the tail, until [Inbox.DrainTail] passes them on. This ends when the sink rejects a batch,
// and does not extend to copies of the inbox. It changes neither the digest nor any response.
//
// No batch may be waiting for [Inbox.MarkArchived].
func (b *Inbox) StartTail(now uint64, sink Sink) {
	if !b.inOrder || b.tail.sink != nil {
		return
	}
	b.stopTail()
	records := b.Archivable(now + 1)
	past := len(records)
	for past > 0 && records[past-1].Since == now {
		past--
	}
	if past > 0 {
		if !sink(b.extent.bound, records[:past]) {
			return
		}
		b.MarkArchived(records[:past])
	}
	*b.tail = tail{sink: sink, index: map[Key]*Record{}}
	for _, r := range records[past:] {
		b.records.Delete(r.Key)
		b.unindexRecord(r)
		b.addToTail(r)
	}
}

// TailLen returns the number of records in the tail; see [Inbox.StartTail].
func (b *Inbox) TailLen() int { return len(b.tail.records) }

// DrainTail archives the tail's records if they finished before now. Call it as soon as cluster
// time advances, because they could be due.
func (b *Inbox) DrainTail(now uint64) {
	t := b.tail
	if len(t.records) == 0 || t.records[0].Since >= now {
		return
	}
	batch := t.appendTo(nil)
	if t.sink == nil || !t.sink(b.extent.bound, batch) {
		b.stopTail()
		return
	}
	var changes segmentChanges
	for _, r := range t.records {
		changes.of(b, r.Queue()).add(r.Record, r.hash)
	}
	b.extend(changes, BoundAfter(batch))
	b.latest.bytes = 0
	t.reset()
}

// stopTail moves the tail's records to the tables, where they wait for [Inbox.MarkArchived].
func (b *Inbox) stopTail() {
	for _, r := range b.tail.records {
		b.latest.bytes -= r.size() // indexRecord counts it again
		b.records.Set(r.Record)
		b.indexRecord(r.Record)
	}
	*b.tail = tail{}
}

// commitToTail stores a record that has just finished.
func (b *Inbox) commitToTail(r *Record, imported bool) {
	if _, ok := b.records.Get(r.Key); ok { // deleting a missing key would copy part of the table
		b.removeRecord(r.Key)
	}
	usage := b.tally(r.Queue(), 1, int64(r.size()))
	if !imported {
		usage.add(b.retentionUsage(r))
	}
	b.addUsage(r.ConsumerKey, usage)
	b.addToTail(r)
}

func (b *Inbox) addToTail(r *Record) {
	b.countLatest(r)
	b.tail.add(r)
}
