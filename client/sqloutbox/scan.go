package sqloutbox

import (
	"math"
	"slices"
	"time"
)

const (
	pageRows  = 200 // the limit in the statements
	unbounded = math.MaxInt64
	// After a pass, a scan cools down for cooldownFactor times as long as it has read, and at most
	// maxCooldown, so that a backlog that cannot be sent does not keep the database busy.
	cooldownFactor = 4
	maxCooldown    = 5 * time.Second
	// unindexedCooldown gives new batches time to end, because "oldest" reads past every event of a
	// busy key.
	unindexedCooldown = 250 * time.Millisecond
)

// The kinds of scans, which are also the names of their statements.
const (
	due       = "due"
	unordered = "unordered"
	keys      = "keys"
	oldest    = "oldest"
)

// cursor is where a page starts, in the fields that the scan's kind needs.
type cursor struct {
	afterID, afterTime int64
	fromKey            string
}

// scan pages through one kind of events in passes. Only the relay's goroutine uses it.
type scan struct {
	cursor        // of the next page
	previous      cursor
	kind          string
	midPass       bool
	repeating     bool  // the next page is the previous one, and is not urgent
	upperBound    int64 // ends the pass, although events keep arriving
	readTime      time.Duration
	cooldownUntil time.Time
	skipCooldown  bool // set when a page's batches have made progress
}

func newScans(indexed bool) []*scan {
	if indexed {
		return []*scan{{kind: due}, {kind: unordered}, {kind: keys}}
	}
	return []*scan{{kind: due}, {kind: oldest}}
}

func (s *scan) hasMore() bool { return !s.repeating && (s.midPass || s.skipCooldown) }

func (s *scan) isCoolingDown() bool {
	return !s.midPass && !s.skipCooldown && time.Now().Before(s.cooldownUntil)
}

// arguments returns the next page's arguments, and starts a pass if necessary.
func (s *scan) arguments(outbox string) []any {
	if !s.midPass {
		*s = scan{kind: s.kind, cursor: cursor{afterTime: 1}, upperBound: unbounded}
	}
	s.previous, s.repeating = s.cursor, false
	switch s.kind {
	case due:
		return []any{outbox, s.afterTime, s.afterTime, s.afterID, s.upperBound}
	case unordered:
		return []any{outbox, s.afterID, s.upperBound}
	case keys:
		return []any{outbox, s.fromKey, s.upperBound}
	}
	return []any{outbox}
}

// advance moves past a page, and returns the rows to use.
func (s *scan) advance(rows []*row) []*row {
	if s.midPass = len(rows) == pageRows && s.kind != oldest; !s.midPass {
		return rows
	}
	last := rows[len(rows)-1]
	s.afterID, s.afterTime = last.id, last.retryAt
	s.fromKey = last.orderKey.String + "\x01" // the smallest later key, because keys have no NUL
	// A key near the end of a page would get only a few events in each pass, so it starts the next
	// page.
	i := slices.IndexFunc(rows, func(r *row) bool { return r.orderKey == last.orderKey })
	if s.kind == keys && i > pageRows/2 {
		s.fromKey = last.orderKey.String
		return rows[:i]
	}
	return rows
}

// repeatPage keeps events that will soon be admitted from waiting for the rest of a long pass.
func (s *scan) repeatPage() {
	if s.midPass {
		s.cursor, s.repeating = s.previous, true
	}
}

// addReadTime sets the cooldown that follows if the page was the pass's last.
func (s *scan) addReadTime(d time.Duration, foundRows bool) {
	s.readTime += d
	cooldown := min(cooldownFactor*s.readTime, maxCooldown)
	if s.kind == oldest && foundRows {
		cooldown = max(cooldown, unindexedCooldown)
	}
	s.cooldownUntil = time.Now().Add(cooldown)
}

func (s *scan) setUpperBound(lastID, nowMs int64) {
	if s.upperBound = lastID; s.kind == due {
		s.upperBound = nowMs
	}
}
