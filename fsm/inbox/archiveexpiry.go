package inbox

import "github.com/kvonce/kvonce/internal/state/cow"

// A lane is one of a consumer's expiry queues. For an item in memory, the lane number is the item's
// expiry kind. Archived records use the additional lanes below. In those lanes, only the first
// record is tracked, using a segment cursor.
const (
	laneCompleted = KindDeadLetter + 1 + iota
	laneStale
	laneArchivedResult
)

// These constants limit read-ahead.
const (
	maxReadAhead    = 128 << 10 // the bytes of one read
	readAheadBudget = 16 << 20  // the bytes that all readers share
	maxKeptAhead    = 16 << 10  // the size of a single record that may stay cached until it expires
	// maxKeptReaders limits the readers that are kept from one log entry to the next.
	maxKeptReaders = readAheadBudget / minReadBytes
)

// ExpireInOrder makes the records of each queue expire strictly in order, as archiving requires.
// It changes the order of removals, so all replicas must call it at the same log entry.
func (b *Inbox) ExpireInOrder() {
	if b.inOrder {
		return
	}
	b.inOrder, b.heads = true, cow.NewIndex(head.less)
	b.firsts.Ascend(expiryItem{}, func(w expiryItem) bool {
		b.heads.Add(b.headOf(w))
		return true
	})
}

// dueKind returns the kind of expiry event that occurs when the first item of a lane is due.
func (b *Inbox) dueKind(w expiryItem) byte {
	switch w.kind {
	case laneCompleted, laneStale:
		return KindRecord
	case KindResult, laneArchivedResult:
		if b.inOrder && b.retentionFor(w.ConsumerKey, KindResult) == b.retentionFor(w.ConsumerKey, KindRecord) {
			return KindRecord
		}
		return KindResult
	}
	return w.kind
}

// dueItem returns the item to expire for the head h. Which lane holds a record depends on what this
// node has archived, so ties between lanes are broken by message key. This keeps the order the same
// on all nodes.
func (b *Inbox) dueItem(h head) (expiryItem, bool) {
	if !b.inOrder || h.kind != KindRecord {
		return b.first(h.ConsumerKey, h.lane)
	}
	var least expiryItem
	for _, lane := range [...]byte{KindRecord, KindResult, laneCompleted, laneStale} {
		w, ok := b.first(h.ConsumerKey, lane)
		if ok && b.dueKind(w) == KindRecord && (least.kind == 0 || w.less(least)) {
			least = w
		}
	}
	return least, least.kind != 0
}

func (s *segment) firstWaiting() expiryItem {
	lane := byte(laneCompleted)
	if s.State == Stale {
		lane = laneStale
	}
	return s.waitingAt(s.first, lane, s.records)
}

func (s *segment) firstResultWaiting() expiryItem {
	return s.waitingAt(s.firstResult, laneArchivedResult, s.results)
}

func (s *segment) waitingAt(p Place, lane byte, count uint64) expiryItem {
	if count == 0 {
		return expiryItem{}
	}
	return expiryItem{ConsumerKey: s.ConsumerKey, kind: lane, base: p.Since, id: p.Message}
}

// moveFirst changes the first item of a lane from old to next. A zero expiryItem represents an
// empty lane.
func (b *Inbox) moveFirst(old, next expiryItem) {
	switch {
	case old == next:
	case old.kind == 0:
		b.addFirst(next)
	case next.kind == 0:
		b.removeFirst(old)
	default:
		b.replaceFirst(old, next)
	}
}

// removeArchived removes a run of records from the start of a segment. The rows stay in the archive
// until the node deletes obsolete rows.
func (b *Inbox) removeArchived(q Queue, x *run) {
	s, rows := b.segmentCopy(q), b.reader(q, false)
	for more := true; more; {
		freed := b.removeFirstRow(s, rows)
		more = x.continues(b, freed, s.firstWaiting())
	}
	b.setSegment(s)
	b.account(q, -int64(x.items), -int64(x.bytes))
	b.expiredBytes += x.bytes
}

func (b *Inbox) removeFirstRow(s *segment, rows *rowReader) (freed uint64) {
	r := s.visibleRecord(rows.take(s.first))
	s.records, s.bytes, s.sum = s.records-1, s.bytes-r.size(), s.sum-b.hash(r)
	if s.records > 0 {
		s.first = rows.nextMatch(func(*Record) bool { return true })
	} else if s.bytes != 0 || s.sum != 0 {
		mustRead(s.corrupt("its records do not add up to the stored totals"))
	}
	if r.hasResult() {
		s.advanceResultCursor(rows)
	}
	return r.size()
}

// dropArchivedResults drops a run of the oldest results in a consumer's segment of completed records.
func (b *Inbox) dropArchivedResults(k ConsumerKey, x *run) {
	q := Queue{k, Completed}
	s, rows := b.segmentCopy(q), b.reader(q, true)
	for more := true; more; {
		r := rows.take(s.firstResult)
		next := r.WithoutResult()
		freed := r.size() - next.size()
		s.bytes, s.sum = s.bytes-freed, s.sum-b.hash(r)+b.hash(next)
		s.advanceResultCursor(rows)
		more = x.continues(b, freed, s.firstResultWaiting())
	}
	b.setSegment(s)
	b.account(q, 0, -int64(x.bytes))
	b.expiredBytes += x.bytes
}

// advanceResultCursor moves the result cursor past the row that was just consumed.
func (s *segment) advanceResultCursor(rows *rowReader) {
	s.firstResult = Place{}
	if s.results--; s.results > 0 {
		s.firstResult = rows.nextMatch((*Record).hasResult)
	}
}

func (b *Inbox) hash(r *Record) uint64 {
	b.ahead.scratch = r.Append(b.ahead.scratch[:0])
	return cow.Hash(KindRecord, b.ahead.scratch)
}

// ExpiredArchiveBytes returns the size of the archived records and results that have expired since
// the inbox was created or loaded. The value is not replicated.
func (b *Inbox) ExpiredArchiveBytes() uint64 { return b.expiredBytes }

// TrimReadAhead limits the memory used by rows that [Inbox.RemoveDue] has read ahead. Call it after
// each log entry.
func (b *Inbox) TrimReadAhead() {
	if b.ahead != nil && len(b.ahead.readers) > maxKeptReaders {
		b.ahead = nil
	}
}

// readAhead caches the archive rows that will expire next. Copies of the inbox do not share the
// cache.
type readAhead struct {
	readers map[cursorKey]*rowReader
	scratch []byte
}

// cursorKey names one of the two cursors of a segment.
type cursorKey struct {
	Queue
	results bool
}

// rowReader prefetches the rows after a cursor. Its read size grows as rows are consumed, so the
// total memory of all readers stays proportional to the amount of data removed.
type rowReader struct {
	inbox     *Inbox
	queue     Queue
	rows      []*Record
	taken     Place
	readBytes uint64
}

func (b *Inbox) reader(q Queue, results bool) *rowReader {
	key := cursorKey{q, results}
	if b.ahead == nil {
		b.ahead = &readAhead{readers: map[cursorKey]*rowReader{}}
	}
	if b.ahead.readers[key] == nil {
		b.ahead.readers[key] = &rowReader{inbox: b, queue: q}
	}
	return b.ahead.readers[key]
}

// take consumes and returns the row at the given cursor position.
func (x *rowReader) take(at Place) *Record {
	if len(x.rows) == 0 || x.rows[0].Place() != at {
		x.rows = x.read(at)
	}
	r := x.rows[0]
	if r.Place() != at {
		mustRead(x.queue.corrupt("its oldest record is missing"))
	}
	x.rows[0] = nil
	x.rows, x.taken = x.rows[1:], at
	return r
}

// nextMatch returns the place of the next row for which match returns true. The segment's totals
// guarantee that such a row exists.
func (x *rowReader) nextMatch(match func(*Record) bool) Place {
	if len(x.rows) == 0 {
		x.rows = x.read(x.taken.Next())
	}
	rows := x.rows
	if rows[0].size() > maxKeptAhead && len(rows) == 1 {
		x.rows = nil
	}
	for {
		for _, r := range rows {
			if match(r) {
				return r.Place()
			}
		}
		rows = x.read(rows[len(rows)-1].Place().Next())
	}
}

func (x *rowReader) read(from Place) []*Record {
	share := max(minReadBytes, readAheadBudget/uint64(len(x.inbox.ahead.readers)))
	x.readBytes = min(nextReadBytes(x.readBytes), maxReadAhead, share)
	rows, err := x.inbox.archive.Read(x.queue, from, x.inbox.extent.bound, x.readBytes)
	mustRead(err)
	if len(rows) == 0 {
		mustRead(x.queue.corrupt("some of its records are missing"))
	}
	return rows
}
