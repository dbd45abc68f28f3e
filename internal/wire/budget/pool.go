// Package budget limits what a node spends on serving clients, and shares it fairly between users.
//
// A [Pool] admits a request if the pool's total use, plus a quarter of the user's own use, stays
// within 125% of the pool's limit. A lone user can therefore take exactly the limit, busy users
// converge to equal shares, and some of the pool is always left for a user who holds less.
// Operators have a reserve of another 25%.
package budget

import (
	"container/list"
	"context"
	"sync"
	"sync/atomic"
)

// User identifies who is charged for a request.
type User struct {
	// Name is the authenticated user, or the host of an anonymous caller.
	Name      string
	Anonymous bool
	// Operator gives access to the reserve.
	Operator bool
	// Control selects a second share of the same user, for requests that must not queue behind the
	// user's own data traffic, such as keepalives and administration.
	Control bool
}

// Pool is one node-wide resource, measured in bytes or as a count.
type Pool struct {
	name              string
	rejected, evicted atomic.Uint64
	overfull          atomic.Bool // whether more than 150% of the limit is used

	mu          sync.Mutex
	limit, used int64
	users       map[User]int64      // use per user; no entry is 0
	queues      map[User]*list.List // of *waiter, oldest first; no list is empty
	wanted      int64               // total size of the waiters
	stalls      list.List           // of *stall, oldest first
	watching    bool                // whether evictForWaiters is scheduled
}

type waiter struct {
	size    int64
	granted chan struct{}
}

// NewPool returns a pool of which a lone user can take the given limit.
func NewPool(name string, limit int64) *Pool {
	return &Pool{name: name, limit: limit, users: map[User]int64{}, queues: map[User]*list.List{}}
}

// SetLimit changes the limit. It does not affect what has been taken.
func (p *Pool) SetLimit(limit int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.limit = limit
	p.overfull.Store(p.used > p.limit*3/2)
	p.grant()
}

// Stats describes a pool.
type Stats struct {
	Name        string
	Used, Limit int64
	// Rejected counts the requests that did not fit, and Evicted the clients that were
	// disconnected.
	Rejected, Evicted uint64
}

// Stats returns the pool's current statistics.
func (p *Pool) Stats() Stats {
	p.mu.Lock()
	defer p.mu.Unlock()
	return Stats{p.name, p.used, p.limit, p.rejected.Load(), p.evicted.Load()}
}

// fits applies the rule in the package comment. An item above the limit fits an empty pool, so that
// it does not wait forever.
func (p *Pool) fits(u User, size int64) bool {
	quarters := int64(5)
	if u.Operator {
		quarters = 6
	}
	return 4*(p.used+size)+p.users[u]+size <= quarters*p.limit || (p.used == 0 && p.limit > 0)
}

func (p *Pool) add(u User, size int64) {
	p.used += size
	p.overfull.Store(p.used > p.limit*3/2)
	if own := p.users[u] + size; own != 0 {
		p.users[u] = own
	} else {
		delete(p.users, u)
	}
}

// grant admits waiters while they fit. Users take turns.
func (p *Pool) grant() {
	for again := len(p.queues) > 0; again; {
		again = false
		for u, queue := range p.queues {
			if w := queue.Front().Value.(*waiter); p.fits(u, w.size) {
				p.dequeue(u, queue.Front())
				p.add(u, w.size)
				close(w.granted)
				again = true
			}
		}
	}
}

func (p *Pool) dequeue(u User, e *list.Element) {
	p.wanted -= p.queues[u].Remove(e).(*waiter).size
	if p.queues[u].Len() == 0 {
		delete(p.queues, u)
	}
}

// Account is one user's access to a pool. The zero value has no limit.
type Account struct {
	pool *Pool
	user User
}

// For returns a user's account.
func (p *Pool) For(u User) Account { return Account{p, u} }

// TryTake takes the given amount if it fits and none of the user's requests is waiting. Otherwise
// it evicts stalled clients, so that a later attempt can succeed. It does not wait.
func (a Account) TryTake(size int64) bool {
	p := a.pool
	if p == nil {
		return true
	}
	p.mu.Lock()
	queued := p.queues[a.user] != nil
	ok, own := !queued && p.fits(a.user, size), p.users[a.user]
	if ok {
		p.add(a.user, size)
	}
	p.mu.Unlock()
	if !ok && !queued {
		p.evict(own)
	}
	return ok
}

// Take is like TryTake, but counts a failure as a rejected request.
func (a Account) Take(size int64) bool {
	ok := a.TryTake(size)
	if !ok {
		a.Reject()
	}
	return ok
}

// Reject counts a request that was rejected for lack of this resource.
func (a Account) Reject() {
	if a.pool != nil {
		a.pool.rejected.Add(1)
	}
}

// Wait takes the given amount once it fits, or returns the context's error.
func (a Account) Wait(ctx context.Context, size int64) error {
	if a.TryTake(size) {
		return nil
	}
	p, w := a.pool, &waiter{size, make(chan struct{})}
	e := p.enqueue(a.user, w)
	select {
	case <-w.granted:
		return nil
	case <-ctx.Done():
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	select {
	case <-w.granted:
		p.add(a.user, -size)
	default:
		p.dequeue(a.user, e)
	}
	p.grant()
	return ctx.Err()
}

func (p *Pool) enqueue(u User, w *waiter) *list.Element {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.queues[u] == nil {
		p.queues[u] = list.New()
	}
	e := p.queues[u].PushBack(w)
	p.wanted += w.size
	p.grant()
	p.watchStalls()
	return e
}

// Charge takes the given amount even if it does not fit. Use it for memory that is already
// allocated.
func (a Account) Charge(size int64) {
	if p := a.pool; p != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.add(a.user, size)
	}
}

// Give returns an amount that was taken.
func (a Account) Give(size int64) {
	if p := a.pool; p != nil && size != 0 {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.add(a.user, -size)
		p.grant()
	}
}

// Overdrawn reports whether the user holds clearly more than the pool would admit now, because the
// limit was lowered. A user who holds little is never overdrawn.
func (a Account) Overdrawn() bool {
	p := a.pool
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.overfull.Load() && p.users[a.user]*int64(len(p.users)) >= p.used
}

// MayIncur reports whether the user may start work whose memory is charged afterwards, whether or
// not it fits. That is denied while the pool is above 150% of its limit and the user holds more
// than a sixteenth of the limit. A denial counts as a rejection, and evicts stalled clients.
func (a Account) MayIncur() bool {
	p := a.pool
	if p == nil || !p.overfull.Load() {
		return true
	}
	p.mu.Lock()
	own, little := p.users[a.user], p.limit/16
	p.mu.Unlock()
	if own <= little {
		return true
	}
	a.Reject()
	p.evict(own)
	return false
}
