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
	// turnTime limits how long a chain ignores an operator's changes to its rows. Shorter turns would
	// need more rounds than a busy database allows, because a backlog's page has only one chain.
	turnTime = 5 * time.Second
	// sharedTurnTime is how long a chain keeps its slot while other chains wait.
	sharedTurnTime = time.Second
	// Above maxLoadedBytes, new chains have only their first event.
	maxLoadedBytes = 64 << 20
)

// sender runs a relay's chains in the background, each in one slot. It is safe for concurrent use.
type sender struct {
	ctx     context.Context // no attempt starts after it is done
	attempt func(*row) error
	slots   int
	wake    chan struct{} // tells the relay that it may have work

	mu           sync.Mutex
	leasedUntil  time.Time
	busy         map[chainKey]*chain // from send until release
	waiting      []*chain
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
	ended             []*chain
	wanted            []*walk // of the pages whose chains have all ended, with some progress
}

func newSender(ctx context.Context, slots int, attempt func(*row) error) *sender {
	return &sender{ctx: ctx, attempt: attempt, slots: slots, wake: make(chan struct{}, 1),
		busy: map[chainKey]*chain{}, topics: map[string]*topic{}}
}

// choose returns the chains that are not busy, and for which there is room.
func (s *sender) choose(candidates []*chain) (chosen []*chain) {
	s.mu.Lock()
	defer s.mu.Unlock()
	type kind struct {
		topic *topic
		retry bool
	}
	planned, room := map[kind]int{}, s.roomForRetries()
	taken := map[chainKey]bool{} // A row can change between two pages, and so appear in both.
	for _, c := range candidates {
		t := s.topic(c)
		k := kind{t, c.isRetry()}
		if s.busy[c.key] != nil || taken[c.key] {
			continue
		}
		if !t.admits(c, planned[k], s.running+len(chosen), s.slots) {
			if t.isUndecided() {
				c.page.walk.repeatPage()
			}
			continue
		}
		if c.isRetry() {
			if room == 0 || !t.takeRetry(c.rows[0]) {
				continue
			}
			room--
		}
		c.rows = c.rows[:min(len(c.rows), t.rowsPerTurn())]
		if s.loadedBytes > maxLoadedBytes {
			c.rows = c.rows[:1]
		}
		chosen, taken[c.key] = append(chosen, c), true
		planned[k]++
	}
	return chosen
}

// roomForRetries keeps half of the slots for first attempts, even if every retry hangs.
func (s *sender) roomForRetries() int { return (s.slots+1)/2 - s.retries }

// topic returns the topic of the chain's next event.
func (s *sender) topic(c *chain) *topic {
	name := c.rows[c.next].topic
	if s.topics[name] == nil {
		s.topics[name] = &topic{running: map[bool]int{}}
	}
	return s.topics[name]
}

// send starts the chains as slots become free.
func (s *sender) send(chains []*chain) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range chains {
		for _, r := range c.rows {
			c.bytes += len(r.headers) + len(r.body)
		}
		if c.isRetry() {
			s.retries++
		}
		s.busy[c.key], s.waiting = c, append(s.waiting, c)
		s.loadedBytes += c.bytes
		c.page.open++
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

// startNext starts the chain's next event, or ends the chain. It never skips an event.
func (s *sender) startNext(c *chain) {
	t := s.topic(c)
	if !s.isActive() || !t.admits(c, 0, s.running, s.slots) {
		s.end(c)
		return
	}
	s.running++
	t.start(c)
	r := c.rows[c.next]
	go func() {
		r.err = s.attempt(r)
		r.parked = r.err != nil && consume.IsGiveUp(r.err)
		s.finish(c, r, t)
	}()
}

func (s *sender) finish(c *chain, r *row, t *topic) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running--
	t.finish(c, r)
	s.failingSince = r.startOfFailures(s.failingSince)
	if r.err == nil {
		s.results.confirmed = append(s.results.confirmed, r)
	} else {
		s.results.failed = append(s.results.failed, r)
	}
	c.page.progressed = c.page.progressed || r.err == nil || r.parked
	othersWait := len(s.waiting) > 0
	elapsed := time.Since(c.startedAt)
	if c.next++; r.err != nil || c.next == len(c.rows) || elapsed > turnTime || othersWait && elapsed > sharedTurnTime {
		s.end(c)
	} else {
		s.startNext(c)
	}
	if s.startWaiting(); othersWait && len(s.waiting) == 0 || s.running == 0 && !s.isActive() {
		s.wakeRelay()
	}
}

func (s *sender) end(c *chain) {
	if c.isRetry() {
		s.retries--
	}
	s.results.ended = append(s.results.ended, c)
	if c.page.open--; c.page.open == 0 && c.page.progressed {
		s.results.wanted = append(s.results.wanted, c.page.walk)
		s.wakeRelay()
	}
}

func (s *sender) wakeRelay() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// moveResults adds the results since the last call to r. Their chains stay busy until release.
func (s *sender) moveResults(r *results) {
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-s.wake:
	default:
	}
	r.confirmed, r.failed = append(r.confirmed, s.results.confirmed...), append(r.failed, s.results.failed...)
	r.ended, r.wanted = append(r.ended, s.results.ended...), append(r.wanted, s.results.wanted...)
	s.results = results{}
}

// release lets the keys of recorded chains be chosen again.
func (s *sender) release(chains []*chain) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range chains {
		delete(s.busy, c.key)
		s.loadedBytes -= c.bytes
	}
}

// busyRows returns the last row of each busy chain.
func (s *sender) busyRows() (rows []*row) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.busy {
		rows = append(rows, c.rows[len(c.rows)-1])
	}
	return rows
}

// usable returns the walks whose chains could start, which are none while chains wait for slots.
func (s *sender) usable(walks []*walk) []*walk {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(walks), func(w *walk) bool {
		return len(s.waiting) > 0 || w.kind == due && s.roomForRetries() == 0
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
