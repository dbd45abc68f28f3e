package archive

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/fsm/inbox"
)

const (
	// appendStep is how many records are added to the buffer before waiting lookups may proceed.
	appendStep = 256
	// flushOverheadBytes allows for the files that a write needs besides its rows.
	flushOverheadBytes = 1 << 20
	// largeFlushBytes is the size from which a flush must leave Options.LogReserveBytes free. A
	// smaller one may use that space, because it lets the log be truncated.
	largeFlushBytes = 4 << 20
	// busyDivisor divides the size of a batch. After a smaller flush, the node counts as quiet.
	busyDivisor = 4
)

// Buffering is the part of a [Store] that collects records in memory.
type Buffering interface {
	// Buffer is like Add, for a batch that starts at the extent bound from. It may keep the batch
	// in memory until maxRecords or BatchBytes have accumulated. Calls must not overlap with Add.
	Buffer(cluster [16]byte, from uint64, batch []*inbox.Record, maxRecords uint64) error
	// Append is like Buffer, but never uses or waits for the disk. It rejects a batch that would
	// require that. It also rejects batches from a small flush until the next call of Buffer, so that
	// the snapshots of a quiet node do not flush tiny tables. Calls must not overlap with Buffer.
	Append(cluster [16]byte, from uint64, batch []*inbox.Record) bool
	// FlushIfFull writes the buffer if maxRecords or BatchBytes have accumulated.
	FlushIfFull(maxRecords uint64) error
	// Buffered returns the size of the current extent's records that only the buffer holds,
	// including those that have expired there.
	Buffered(live inbox.Extent) Size
	// Flush makes an extent's records durable. Call it before storing a state with that extent. If
	// the disk is too full, it returns an error and the store stays usable.
	Flush(live inbox.Extent) error
}

// buffers is the state behind [Buffering].
type buffers struct {
	flushing sync.Mutex // serializes flushes; taken before the other locks
	busy     Size       // a flush of this size keeps Append accepting batches; guarded by flushing

	appending sync.Mutex // serializes changes of the buffers; never held while using the disk
	accepting bool       // whether Append accepts batches
	filling   *buffer    // the last of the unflushed buffers, or nil if its flush has begun
	// previous holds the sizes of the last full buffer, which the next one probably reaches too.
	previous map[inbox.Queue]queueSize
	// unflushed lists the buffers, which cover adjacent ranges of time, oldest first. There are two
	// if records arrive during a flush.
	unflushed atomic.Pointer[[]*buffer]
}

// buffer collects small batches in memory until they are written as one. It holds all records with
// a cluster time in [from, bound). The database holds the records that are in no buffer.
type buffer struct {
	cluster [16]byte
	from    uint64
	sizes   atomic.Pointer[bufferSizes]

	mu   sync.RWMutex // changing the rows also requires the appending mutex
	rows rowSet
}

func (s *buffers) allBuffers() []*buffer {
	if list := s.unflushed.Load(); list != nil {
		return *list
	}
	return nil
}

func (s *pebbleStore) Buffer(cluster [16]byte, from uint64, batch []*inbox.Record, maxRecords uint64) error {
	s.flushing.Lock()
	defer s.flushing.Unlock()
	if err := s.Err(); err != nil {
		return err
	}
	s.busy = Size{maxRecords / busyDivisor, BatchBytes / busyDivisor}
	for !s.canBuffer(from) {
		if len(s.allBuffers()) == 0 {
			return s.Add(cluster, batch, inbox.BoundAfter(batch))
		}
		if err := s.flushOldest(); err != nil {
			return err
		}
	}
	s.appending.Lock()
	s.accepting = true
	s.fill(cluster, from, batch)
	s.appending.Unlock()
	return s.flushIfFull(maxRecords)
}

func (s *pebbleStore) Append(cluster [16]byte, from uint64, batch []*inbox.Record) bool {
	s.appending.Lock()
	defer s.appending.Unlock()
	if !s.accepting || !s.canBuffer(from) {
		return false
	}
	s.fill(cluster, from, batch)
	return true
}

// canBuffer reports whether a batch continues the buffers and repeats no stored rows, as it may
// after a restart or a snapshot. It must not hide such rows, because an older state may need rows
// and results that the batch lacks.
func (s *pebbleStore) canBuffer(from uint64) bool {
	list := s.allBuffers()
	return from >= s.catalog.metadata.Load().bound && (len(list) == 0 || list[len(list)-1].bound() == from)
}

func (s *buffers) fill(cluster [16]byte, from uint64, batch []*inbox.Record) {
	if s.filling == nil {
		s.filling = &buffer{cluster: cluster, from: from, rows: rowSet{}}
		if len(batch) > 0 {
			queue := batch[0].Queue()
			s.filling.rows[queue] = newQueueRows(queue, s.previous[queue])
		}
		s.filling.sizes.Store(&bufferSizes{bound: from})
		s.unflushed.Store(new(append(slices.Clone(s.allBuffers()), s.filling)))
	}
	s.filling.append(batch)
}

func (b *buffer) append(batch []*inbox.Record) {
	sizes := &bufferSizes{b.size(), b.size(), inbox.BoundAfter(batch)}
	for records := range slices.Chunk(sortedByPlace(batch), appendStep) {
		b.mu.Lock()
		for _, r := range records {
			b.rows.append(r).indexLastRow()
			sizes.after = sizes.after.plus(Size{1, r.Size()})
		}
		b.mu.Unlock()
	}
	b.sizes.Store(sizes)
}

func (b *buffer) size() Size { return b.sizes.Load().after }

// bound returns the end of the last complete batch.
func (b *buffer) bound() uint64 { return b.sizes.Load().bound }

// Size is a number of records, and the sum of their [inbox.Record.Size].
type Size struct{ Records, Bytes uint64 }

// bufferSizes holds the buffer's size before and after its last batch, which ends at the bound.
type bufferSizes struct {
	before, after Size
	bound         uint64
}

func (s *pebbleStore) Buffered(live inbox.Extent) (total Size) {
	for _, b := range s.allBuffers() {
		if sizes := b.sizes.Load(); live.Bound() < sizes.bound { // the state still has the last batch
			total = total.plus(sizes.before)
		} else {
			total = total.plus(sizes.after)
		}
	}
	return total
}

func (s *pebbleStore) FlushIfFull(maxRecords uint64) error {
	s.flushing.Lock()
	defer s.flushing.Unlock()
	return s.flushIfFull(maxRecords)
}

func (s *pebbleStore) flushIfFull(maxRecords uint64) error {
	if list := s.allBuffers(); len(list) > 0 && list[0].size().reaches(Size{maxRecords, BatchBytes}) {
		return s.flushOldest()
	}
	return s.Err()
}

func (s *pebbleStore) Flush(live inbox.Extent) error {
	if s.bufferBelow(live.Bound()) == nil {
		return nil
	}
	s.flushing.Lock()
	defer s.flushing.Unlock()
	for b := s.bufferBelow(live.Bound()); b != nil; b = s.bufferBelow(live.Bound()) {
		if s.disk.freeBytes() < b.spaceToFlush(s.options.LogReserveBytes) { // a failed write would be fatal
			return fmt.Errorf("the disk lacks the free space to archive %d bytes of messages", b.size().Bytes)
		}
		if err := s.flushOldest(); err != nil {
			return err
		}
	}
	return nil
}

// spaceToFlush returns the free disk space that a flush requires.
func (b *buffer) spaceToFlush(logReserve uint64) uint64 {
	b.mu.RLock()
	defer b.mu.RUnlock()
	needed, encoded := b.size().Bytes+flushOverheadBytes, 0
	for _, q := range b.rows {
		encoded += len(q.data)
	}
	if encoded >= largeFlushBytes {
		needed += logReserve
	}
	return needed
}

// flushOldest drops the oldest buffer only once its rows are in the database, so a reader that
// checks the buffers first always finds them.
func (s *pebbleStore) flushOldest() error {
	b := s.freezeOldest()
	if err := s.addRows(b.cluster, b.rows, b.bound()); err != nil {
		return err
	}
	s.appending.Lock()
	defer s.appending.Unlock()
	s.unflushed.Store(new(slices.Clone(s.allBuffers()[1:])))
	return nil
}

// freezeOldest returns the oldest buffer, and makes sure that it gets no more records.
func (s *buffers) freezeOldest() *buffer {
	s.appending.Lock()
	defer s.appending.Unlock()
	b := s.allBuffers()[0]
	if b == s.filling {
		s.filling, s.accepting, s.previous = nil, b.size().reaches(s.busy), b.rows.sizes()
	}
	return b
}

// buffersBelow returns the buffers that may have rows before the given cluster time.
func (s *buffers) buffersBelow(bound uint64) []*buffer {
	list := s.allBuffers()
	for len(list) > 0 && list[len(list)-1].from >= bound {
		list = list[:len(list)-1]
	}
	return list
}

// bufferBelow returns the oldest of buffersBelow, or nil.
func (s *buffers) bufferBelow(bound uint64) *buffer {
	if list := s.buffersBelow(bound); len(list) > 0 {
		return list[0]
	}
	return nil
}

func (b *buffer) find(k inbox.Key, hash messageHash, live inbox.Extent) (*inbox.Record, error) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	for _, state := range [...]inbox.State{inbox.Completed, inbox.Stale} {
		if q := b.rows[inbox.Queue{ConsumerKey: k.ConsumerKey, State: state}]; q != nil {
			if r, err := q.find(k.Message, hash, live); r != nil || err != nil {
				return r, err
			}
		}
	}
	return nil, nil
}

// queue returns the buffer's bound, and a copy of a queue's rows that can be read without the lock.
func (b *buffer) queue(q inbox.Queue) (rows *queueRows, bound uint64) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	if rows := b.rows[q]; rows != nil {
		return new(*rows), b.bound()
	}
	return &queueRows{queue: q}, b.bound()
}

func (s *pebbleStore) Find(k inbox.Key, live inbox.Extent) (*inbox.Record, error) {
	hash, list := hashOf(k.Message), s.buffersBelow(live.Bound())
	for _, b := range list {
		if r, err := b.find(k, hash, live); r != nil || err != nil {
			return r, s.health.fail(err)
		}
	}
	if len(list) > 0 && list[0].from == 0 && !s.catalog.exists() { // the first flush creates the database
		return nil, nil
	}
	defer s.latency.observe(time.Now())
	return s.catalog.findStored(k, hash, live)
}

func (s *pebbleStore) Read(q inbox.Queue, from inbox.Place, before, maxBytes uint64) ([]*inbox.Record, error) {
	for _, b := range s.buffersBelow(before) {
		if records, err := s.catalog.readStored(q, from, b.from, maxBytes); len(records) > 0 || err != nil {
			return records, err
		}
		rows, bound := b.queue(q)
		if records, err := rows.read(from, min(before, bound), maxBytes); len(records) > 0 || err != nil {
			return records, s.health.fail(err)
		}
		if from.Since < bound {
			from = inbox.Place{Since: bound}
		}
	}
	return s.catalog.readStored(q, from, before, maxBytes) // a snapshot's records may follow the buffers
}
