package sqloutbox

import (
	"database/sql"
	"time"
)

// row is a stored event during one attempt to publish it.
type row struct {
	id, createdAt, retryAt int64
	failures               int
	topic                  string
	orderKey               sql.NullString
	blocked                sql.NullBool

	// These fields are loaded only for chosen events.
	loaded        bool
	addedAt       time.Time
	key           string
	headers, body []byte

	err    error // the attempt's result
	parked bool  // the publisher has given up
}

// startOfFailures updates the start of a series of failures with the attempt's result.
func (r *row) startOfFailures(start time.Time) time.Time {
	switch {
	case r.err == nil || r.parked:
		return time.Time{}
	case start.IsZero():
		return time.Now()
	}
	return start
}

// batchKey is an order key, or the ID of an unordered event.
type batchKey struct {
	orderKey sql.NullString
	id       int64
}

// batch has events of one order key, from the oldest on, that one statement returned. A retry or an
// unordered event is a batch of its own.
type batch struct {
	key       batchKey
	page      *page
	rows      []*row
	next      int // the row that is running or starts next
	bytes     int
	startedAt time.Time
}

// page tracks the batches that were chosen from one page.
type page struct {
	scan        *scan // only for the relay's goroutine
	retries     bool
	hidesOthers bool // later events can be read only after some of these have been tried
	open        int  // the batches that have not ended
	progressed  bool // an event was confirmed or parked
}

func (b *batch) isRetry() bool { return b.page.retries }

// toBatches groups the rows that are not blocked.
func toBatches(sc *scan, rows []*row) (batches []*batch) {
	p := &page{scan: sc, retries: sc.kind == due, hidesOthers: sc.kind == oldest && len(rows) == pageRows}
	byKey := map[batchKey]*batch{}
	for _, r := range rows {
		key := batchKey{orderKey: r.orderKey}
		if !r.orderKey.Valid {
			key.id = r.id
		}
		if r.blocked.Valid {
			continue
		}
		if byKey[key] == nil {
			byKey[key] = &batch{key: key, page: p}
			batches = append(batches, byKey[key])
		}
		byKey[key].rows = append(byKey[key].rows, r)
	}
	return batches
}
