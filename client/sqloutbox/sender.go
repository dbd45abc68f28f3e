package sqloutbox

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client/consume"
)

const (
	// timeSlice limits how long a batch ignores an operator's changes to its rows. Shorter slices
	// would need more rounds than a busy database allows, because a backlog's page has only one
	// batch.
	timeSlice = 5 * time.Second
	// contendedTimeSlice is how long a batch keeps its slot while other batches wait.
	contendedTimeSlice = time.Second
	// Above maxLoadedBytes, new batches have only their first event.
	maxLoadedBytes = 64 << 20
)

// sender runs a relay's batches in the background, each in one slot. It is safe for concurrent use.
type sender struct {
	ctx     context.Context // no attempt starts after it is done
	attempt func(*row) error
	slots   int
	wake    chan struct{} // tells the relay that it may have work

	mu           sync.Mutex
	leasedUntil  time.Time
	busy         map[batchKey]*batch // from send until release
	waiting      []*batch
	running      int
	retries      int // the retries that are waiting or running
	loadedBytes  int
	topics       map[string]*topic
	failingSince time.Time // like a topic's, but for this term of the lease
	results      results
}

// results is what the database does not have yet.
type results struct {
	confirmed, failed []*row
	ended             []*batch
	progressed        []*scan // of the pages whose batches have all ended, with some progress
}

func newSender(ctx context.Context, slots int, attempt func(*row) error) *sender {
	return &sender{ctx: ctx, attempt: attempt, slots: slots, wake: make(chan struct{}, 1),
		busy: map[batchKey]*batch{}, topics: map[string]*topic{}}
}

// choose returns the batches that are not busy, and for which there is room.
func (s *sender) choose(candidates []*batch) (chosen []*batch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	type kind struct {
		topic *topic
		retry bool
	}
	planned, room := map[kind]int{}, s.roomForRetries()
	taken := map[batchKey]bool{} // A row can change between two pages, and so appear in both.
	for _, b := range candidates {
		t := s.topic(b)
		k := kind{t, b.isRetry()}
		if s.busy[b.key] != nil || taken[b.key] {
			continue
		}
		if !t.admits(b, planned[k], s.running+len(chosen), s.slots) {
			if t.isUndecided() {
				b.page.scan.repeatPage()
			}
			continue
		}
		if b.isRetry() {
			if room == 0 || !t.takeRetry(b.rows[0]) {
				continue
			}
			room--
		}
		b.rows = b.rows[:min(len(b.rows), t.rowsPerSlice())]
		if s.loadedBytes > maxLoadedBytes {
			b.rows = b.rows[:1]
		}
		chosen, taken[b.key] = append(chosen, b), true
		planned[k]++
	}
	return chosen
}

// roomForRetries keeps half of the slots for first attempts, even if every retry hangs.
func (s *sender) roomForRetries() int { return (s.slots+1)/2 - s.retries }

// topic returns the topic of the batch's next event.
func (s *sender) topic(b *batch) *topic {
	name := b.rows[b.next].topic
	if s.topics[name] == nil {
		s.topics[name] = &topic{running: map[bool]int{}}
	}
	return s.topics[name]
}

// send starts the batches as slots become free.
func (s *sender) send(batches []*batch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, b := range batches {
		for _, r := range b.rows {
			b.bytes += len(r.headers) + len(r.body)
		}
		if b.isRetry() {
			s.retries++
		}
		s.busy[b.key], s.waiting = b, append(s.waiting, b)
		s.loadedBytes += b.bytes
		b.page.open++
	}
	s.startWaiting()
}

func (s *sender) startWaiting() {
	for ; len(s.waiting) > 0 && s.running < s.slots; s.waiting = s.waiting[1:] {
		s.waiting[0].startedAt = time.Now()
		s.startNext(s.waiting[0])
	}
}

func (s *sender) isActive() bool { return s.ctx.Err() == nil && time.Now().Before(s.leasedUntil) }

// startNext starts the batch's next event, or ends the batch. It never skips an event.
func (s *sender) startNext(b *batch) {
	t := s.topic(b)
	if !s.isActive() || !t.admits(b, 0, s.running, s.slots) {
		s.end(b)
		return
	}
	s.running++
	t.start(b)
	r := b.rows[b.next]
	go func() {
		r.err = s.attempt(r)
		r.parked = r.err != nil && consume.HandlerGaveUp(r.err)
		s.finish(b, r, t)
	}()
}

func (s *sender) finish(b *batch, r *row, t *topic) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running--
	t.finish(b, r)
	s.failingSince = r.startOfFailures(s.failingSince)
	if r.err == nil {
		s.results.confirmed = append(s.results.confirmed, r)
	} else {
		s.results.failed = append(s.results.failed, r)
	}
	b.page.progressed = b.page.progressed || r.err == nil || r.parked
	othersWait := len(s.waiting) > 0
	elapsed := time.Since(b.startedAt)
	sliceIsOver := elapsed > timeSlice || (othersWait && elapsed > contendedTimeSlice)
	if b.next++; r.err != nil || b.next == len(b.rows) || sliceIsOver {
		s.end(b)
	} else {
		s.startNext(b)
	}
	if s.startWaiting(); (othersWait && len(s.waiting) == 0) || (s.running == 0 && !s.isActive()) {
		s.wakeRelay()
	}
}

func (s *sender) end(b *batch) {
	if b.isRetry() {
		s.retries--
	}
	s.results.ended = append(s.results.ended, b)
	if b.page.open--; b.page.open == 0 && b.page.progressed {
		s.results.progressed = append(s.results.progressed, b.page.scan)
		s.wakeRelay()
	}
}

func (s *sender) wakeRelay() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// moveResults adds the results since the last call to r. Their batches stay busy until release.
func (s *sender) moveResults(r *results) {
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-s.wake:
	default:
	}
	r.confirmed, r.failed = append(r.confirmed, s.results.confirmed...), append(r.failed, s.results.failed...)
	r.ended, r.progressed = append(r.ended, s.results.ended...), append(r.progressed, s.results.progressed...)
	s.results = results{}
}

// release lets the keys of recorded batches be chosen again.
func (s *sender) release(batches []*batch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, b := range batches {
		delete(s.busy, b.key)
		s.loadedBytes -= b.bytes
	}
}

// busyRows returns the last row of each busy batch.
func (s *sender) busyRows() (rows []*row) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, b := range s.busy {
		rows = append(rows, b.rows[len(b.rows)-1])
	}
	return rows
}

// usable returns the scans whose batches could start, which are none while batches wait for slots.
func (s *sender) usable(scans []*scan) []*scan {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(scans), func(sc *scan) bool {
		return len(s.waiting) > 0 || (sc.kind == due && s.roomForRetries() == 0)
	})
}

// setLease takes the zero time if the relay has no lease.
func (s *sender) setLease(until time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leasedUntil = until
}

// restartFailingTime gives a relay that gains the lease its full time to succeed.
func (s *sender) restartFailingTime() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failingSince = time.Time{}
}

func (s *sender) hasOnlyFailedFor(d time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.failingSince.IsZero() && time.Since(s.failingSince) > d
}

func (s *sender) runningAttempts() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.running
}

// forgetUnusedTopics limits the memory of applications that have a topic for each entity.
func (s *sender) forgetUnusedTopics() {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.topics, func(_ string, t *topic) bool { return t.isUnused() })
}

// await returns true if the sender wakes the relay before ctx is done or the deadline comes.
func (s *sender) await(ctx context.Context, deadline <-chan time.Time) bool {
	select {
	case <-s.wake:
		return true
	case <-deadline:
	case <-ctx.Done():
	}
	return false
}
