package sqloutbox

import (
	"math"
	"slices"
	"time"
)

const (
	pageRows = 200 // the limit in the statements
	noTop    = math.MaxInt64
	// After a lap, a walk rests for restFactor times as long as it has read, and at most maxRest, so
	// that a backlog that cannot be sent does not keep the database busy.
	restFactor = 4
	maxRest    = 5 * time.Second
	// unindexedRest gives new chains time to end, because "oldest" passes every event of a busy key.
	unindexedRest = 250 * time.Millisecond
)

// The kinds of walks, which are also the names of their statements.
const (
	due       = "due"
	unordered = "unordered"
	keys      = "keys"
	oldest    = "oldest"
)

// position is where a page starts, in the fields that the walk's kind needs.
type position struct {
	afterID, afterTime int64
	fromKey            string
}

// walk pages through one kind of events in laps. Only the relay's goroutine uses it.
type walk struct {
	position  // of the next page
	previous  position
	kind      string
	midLap    bool
	repeating bool  // the next page is the previous one, and is not urgent
	top       int64 // ends the lap, although events keep arriving
	readTime  time.Duration
	restUntil time.Time
	wanted    bool // skips the rest after this lap, because its chains have made progress
}

func newWalks(indexed bool) []*walk {
	if indexed {
		return []*walk{{kind: due}, {kind: unordered}, {kind: keys}}
	}
	return []*walk{{kind: due}, {kind: oldest}}
}

func (w *walk) hasMore() bool { return !w.repeating && (w.midLap || w.wanted) }

func (w *walk) isResting() bool { return !w.midLap && !w.wanted && time.Now().Before(w.restUntil) }

// arguments returns the next page's arguments, and starts a lap if necessary.
func (w *walk) arguments(outbox string) []any {
	if !w.midLap {
		*w = walk{kind: w.kind, position: position{afterTime: 1}, top: noTop}
	}
	w.previous, w.repeating = w.position, false
	switch w.kind {
	case due:
		return []any{outbox, w.afterTime, w.afterTime, w.afterID, w.top}
	case unordered:
		return []any{outbox, w.afterID, w.top}
	case keys:
		return []any{outbox, w.fromKey, w.top}
	}
	return []any{outbox}
}

// advance moves past a page, and returns the rows to use.
func (w *walk) advance(rows []*row) []*row {
	if w.midLap = len(rows) == pageRows && w.kind != oldest; !w.midLap {
		return rows
	}
	last := rows[len(rows)-1]
	w.afterID, w.afterTime = last.id, last.retryAt
	w.fromKey = last.orderKey.String + "\x01" // the smallest later key, because keys have no NUL
	// A key near the end of a page would get only a few events in each lap, so it starts the next page.
	if i := slices.IndexFunc(rows, func(r *row) bool { return r.orderKey == last.orderKey }); w.kind == keys && i > pageRows/2 {
		w.fromKey = last.orderKey.String
		return rows[:i]
	}
	return rows
}

// repeatPage keeps events that will soon be admitted from waiting for the rest of a long lap.
func (w *walk) repeatPage() {
	if w.midLap {
		w.position, w.repeating = w.previous, true
	}
}

// addReadTime sets the rest that follows if the page was the lap's last.
func (w *walk) addReadTime(d time.Duration, foundRows bool) {
	w.readTime += d
	rest := min(restFactor*w.readTime, maxRest)
	if w.kind == oldest && foundRows {
		rest = max(rest, unindexedRest)
	}
	w.restUntil = time.Now().Add(rest)
}

func (w *walk) setTop(lastID, nowMs int64) {
	if w.top = lastID; w.kind == due {
		w.top = nowMs
	}
}
