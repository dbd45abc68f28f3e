package archive

import (
	"bytes"
	"cmp"
	"slices"
	"sort"
	"strings"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// rowSet holds encoded records by queue.
type rowSet map[inbox.Queue]*queueRows

// queueRows holds the rows of one queue in order. It has no pointer per row, so the garbage
// collector does not visit them. Rows are only appended, so a copy of the struct stays readable.
type queueRows struct {
	queue inbox.Queue
	data  []byte
	rows  []row
	size  uint64              // as in [inbox.Record.Size]
	last  map[messageHash]int // the number of the last row with a hash, counting from 1
}

type row struct {
	start, valueStart, end int // offsets in queueRows.data
	hash                   messageHash
	previous               int // the number of the previous row with this hash, or 0
	size                   uint32
	resultGone             bool
}

// queueSize is the number of a queue's rows, and of their bytes.
type queueSize struct{ rows, bytes int }

func (s rowSet) sizes() map[inbox.Queue]queueSize {
	sizes := make(map[inbox.Queue]queueSize, len(s))
	for _, q := range s {
		sizes[q.queue] = queueSize{len(q.rows), len(q.data)}
	}
	return sizes
}

// newQueueRows has space for a little more than the expected size, because growing would copy the rows.
func newQueueRows(queue inbox.Queue, expected queueSize) *queueRows {
	rows, bytes := expected.rows*9/8, expected.bytes*9/8
	return &queueRows{queue: queue, rows: make([]row, 0, rows), data: make([]byte, 0, bytes),
		last: make(map[messageHash]int, rows)}
}

// encodeRows returns rows that are only to be written, so it does not index them.
func encodeRows(records []*inbox.Record) rowSet {
	set := rowSet{}
	for _, r := range sortedByPlace(records) {
		set.append(r)
	}
	return set
}

func sortedByPlace(records []*inbox.Record) []*inbox.Record {
	records = slices.Clone(records)
	slices.SortFunc(records, func(a, b *inbox.Record) int {
		if a.Since != b.Since {
			return cmp.Compare(a.Since, b.Since)
		}
		return strings.Compare(a.Message, b.Message)
	})
	return records
}

// append adds a record that follows the set's rows in its queue, and returns that queue.
func (s rowSet) append(r *inbox.Record) *queueRows {
	q := s[r.Queue()]
	if q == nil {
		q = newQueueRows(r.Queue(), queueSize{})
		s[q.queue] = q
	}
	q.append(r)
	return q
}

// inKeyOrder returns copies of the queues in the order of their row keys.
func (s rowSet) inKeyOrder() (queues []queueRows) {
	for _, q := range s {
		queues = append(queues, *q)
	}
	slices.SortFunc(queues, func(a, b queueRows) int { return bytes.Compare(a.key(a.rows[0]), b.key(b.rows[0])) })
	return queues
}

func (q *queueRows) append(r *inbox.Record) {
	q.data, q.rows = withCapacity(q.data, int(r.Size())), withCapacity(q.rows, 1)
	next := row{start: len(q.data), hash: hashOf(r.Message), size: uint32(r.Size()), resultGone: r.ResultGone}
	q.data = appendRowKey(q.data, q.queue, r.Place())
	next.valueStart = len(q.data)
	q.data = r.AppendValue(q.data)
	next.end = len(q.data)
	q.rows, q.size = append(q.rows, next), q.size+uint64(next.size)
}

// indexLastRow makes the last row visible to find.
func (q *queueRows) indexLastRow() {
	r := &q.rows[len(q.rows)-1]
	r.previous, q.last[r.hash] = q.last[r.hash], len(q.rows)
}

// withCapacity doubles a full slice. The built-in append grows a large slice in much smaller steps,
// and so copies each element about four times.
func withCapacity[T any](s []T, n int) []T {
	if cap(s)-len(s) >= n {
		return s
	}
	return slices.Grow(s, len(s)+n)
}

func (q *queueRows) key(r row) rowKey { return q.data[r.start:r.valueStart] }

func (q *queueRows) value(r row) []byte { return q.data[r.valueStart:r.end] }

// find returns the record of a message that lies within the extent, or nil. A message has several
// rows if it expired and then finished again.
func (q *queueRows) find(message string, hash messageHash, live inbox.Extent) (*inbox.Record, error) {
	for n := q.last[hash]; n > 0; n = q.rows[n-1].previous {
		key := q.key(q.rows[n-1])
		if key.since() >= live.Bound() || string(key.message()) != message {
			continue
		}
		if !live.Contains(q.queue, inbox.Place{Since: key.since(), Message: message}) {
			break // earlier rows have expired too
		}
		return key.decode(q.queue, q.value(q.rows[n-1]))
	}
	return nil, nil
}

// read is like [inbox.Archive.Read].
func (q *queueRows) read(from inbox.Place, before, maxBytes uint64) (records []*inbox.Record, err error) {
	start := appendRowKey(nil, q.queue, from)
	first := sort.Search(len(q.rows), func(i int) bool { return bytes.Compare(q.key(q.rows[i]), start) >= 0 })
	var size uint64
	for _, next := range q.rows[first:] {
		if size += uint64(next.size); q.key(next).since() >= before || (size > maxBytes && len(records) > 0) {
			break
		}
		r, err := q.key(next).decode(q.queue, q.value(next))
		if err != nil {
			return nil, err
		}
		records = append(records, r)
	}
	return records, nil
}
