package budget

import (
	"container/list"
	"math"
	"sync"
	"time"
)

// While a pool is exhausted, a client is evicted once it has stalled for a grace period. The period
// shrinks as more requests wait, so that many stalled clients cannot delay the others for long.
const (
	maxGrace      = 2 * time.Second
	minGrace      = 500 * time.Millisecond
	evictInterval = 100 * time.Millisecond
)

// stall is a period in which some of a user's memory waits for a client.
type stall struct {
	user    User
	since   time.Time
	element *list.Element

	mu    sync.Mutex
	evict func() bool // nil once the stall has ended
}

// Stall declares that the account's memory cannot be released until a client reads or sends. If the
// pool is exhausted and that takes too long, the pool calls the evict function, which must not
// block. It either disconnects the client, or returns false because the client has made progress.
// It is not called after the returned function has returned.
func (a Account) Stall(evict func() bool) (end func()) {
	p := a.pool
	if p == nil {
		return func() {}
	}
	s := &stall{user: a.user, evict: evict}
	p.mu.Lock()
	defer p.mu.Unlock()
	s.since, s.element = time.Now(), p.stalls.PushBack(s)
	return func() {
		s.mu.Lock()
		s.evict = nil
		s.mu.Unlock()
		p.mu.Lock()
		defer p.mu.Unlock()
		p.stalls.Remove(s.element)
	}
}

// EvictStalled disconnects every client that has stalled for the grace period, except those that
// are charged to a Control share.
func (p *Pool) EvictStalled() { p.evictIf(func(u User) bool { return !u.Control }) }

// evict disconnects the stalled clients of the users who hold at least the given amount. A user's
// requests therefore never evict the clients of a user who holds less.
func (p *Pool) evict(atLeast int64) { p.evictIf(func(u User) bool { return p.users[u] >= atLeast }) }

// evictIf disconnects the stalled clients of the matching users. It calls match with p.mu held.
func (p *Pool) evictIf(match func(User) bool) {
	for _, s := range p.overdue(match) {
		s.mu.Lock()
		if s.evict != nil && s.evict() {
			s.evict = nil
			p.evicted.Add(1)
		}
		s.mu.Unlock()
	}
}

// overdue returns the stalls to evict, and restarts their grace period.
func (p *Pool) overdue(match func(User) bool) (found []*stall) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	grace := max(minGrace, time.Duration(float64(maxGrace)*float64(p.limit)/float64(p.limit+p.wanted+1)))
	for e := p.stalls.Front(); e != nil && now.Sub(e.Value.(*stall).since) >= grace; e = e.Next() {
		if s := e.Value.(*stall); match(s.user) {
			found = append(found, s)
		}
	}
	for _, s := range found {
		s.since = now
		p.stalls.MoveToBack(s.element)
	}
	return found
}

// watchStalls schedules an eviction if a request is waiting. The caller must hold p.mu.
func (p *Pool) watchStalls() {
	if !p.watching && len(p.queues) > 0 {
		p.watching = true
		time.AfterFunc(evictInterval, p.evictForWaiters)
	}
}

func (p *Pool) evictForWaiters() {
	least := int64(math.MaxInt64)
	p.mu.Lock()
	for u := range p.queues {
		least = min(least, p.users[u])
	}
	p.watching = false
	p.watchStalls()
	p.mu.Unlock()
	p.evict(least)
}
