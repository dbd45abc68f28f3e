package conformance

import (
	"context"
	"io"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"
)

// response is what the downstream service does with a call. It also determines what the calling
// handler does next.
type response string

const (
	accept      response = "accept"
	hold        response = "hold"         // apply the effect, but do not respond until the policy changes
	stall       response = "stall"        // like hold, but without the effect
	timeOut     response = "timeout"      // apply the effect, but report a failure
	fail        response = "fail"         // the handler returns an error with client.NotSent
	failUnknown response = "fail-unknown" // the handler returns a plain error
	retryLater  response = "retry-later"  // like fail, with client.RetryLater
	reject      response = "reject"       // the handler rejects the message permanently
	crash       response = "panic"        // the handler panics
	die         response = "die"          // the handler kills its process
	badTxn      response = "bad-txn"      // the handler builds a transaction that fails
)

func (r response) blocks() bool { return r == hold || r == stall }

// policy chooses the response to a call about the message with the given ID.
type policy func(id string) response

func always(r response) policy { return func(string) response { return r } }

// only returns a policy that responds with r to the given messages and accepts all others.
func only(r response, messages ...Message) policy {
	selected := ids(messages)
	return func(id string) response {
		if slices.Contains(selected, id) {
			return r
		}
		return accept
	}
}

// call is one request from a handler.
type call struct{ id, idempotencyKey string }

// downstream is the HTTP service that every handler calls. It deduplicates by idempotency key. It
// can hold back its responses, so that a test case can inject a fault while handlers are known to
// be running.
type downstream struct {
	latency time.Duration // set before the first call

	mu       sync.Mutex
	policy   policy
	changed  chan struct{} // closed when policy is replaced
	calls    int
	callsFor map[string]int // by message ID
	waiting  map[*call]bool
	effects  map[call]bool
}

func newDownstream() *downstream {
	return &downstream{
		policy: always(accept), changed: make(chan struct{}), waiting: map[*call]bool{}, effects: map[call]bool{},
		callsFor: map[string]int{},
	}
}

func (d *downstream) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c := &call{id: r.FormValue("id"), idempotencyKey: r.FormValue("idempotency-key")}
	result := d.respond(r.Context(), c)
	time.Sleep(d.latency)
	_, _ = io.WriteString(w, string(result)) // the worker may have been killed
}

func (d *downstream) respond(ctx context.Context, c *call) response {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.calls++
	d.callsFor[c.id]++
	d.waiting[c] = true
	defer delete(d.waiting, c)
	for {
		r, changed := d.policy(c.id), d.changed
		if c.idempotencyKey != "" && (r == accept || r == hold || r == timeOut) {
			d.effects[*c] = true
		}
		if !r.blocks() || ctx.Err() != nil {
			return r
		}
		d.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
		}
		d.mu.Lock()
	}
}

// set installs a policy for new calls and for calls that are being held.
func (d *downstream) set(p policy) {
	d.mu.Lock()
	defer d.mu.Unlock()
	close(d.changed)
	d.policy, d.changed = p, make(chan struct{})
}

// acceptOnly installs a policy that accepts the next n calls and holds all later ones. The channel
// is closed by the last accepted call.
func (d *downstream) acceptOnly(n int) <-chan struct{} {
	reached := make(chan struct{})
	d.set(func(string) response { // d.mu guards n
		if n--; n < 0 {
			return hold
		}
		if n == 0 {
			close(reached)
		}
		return accept
	})
	return reached
}

// held returns the IDs of the messages whose handlers are blocked under the current policy.
func (d *downstream) held() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	held := map[string]bool{}
	for c := range d.waiting {
		if d.policy(c.id).blocks() {
			held[c.id] = true
		}
	}
	return slices.Sorted(maps.Keys(held))
}

func (d *downstream) callCount() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.calls
}

// callCounts returns the number of calls by message ID.
func (d *downstream) callCounts() map[string]int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.callsFor)
}

// effectCounts returns the number of side effects by message ID.
func (d *downstream) effectCounts() map[string]int {
	d.mu.Lock()
	defer d.mu.Unlock()
	counts := map[string]int{}
	for c := range d.effects {
		counts[c.id]++
	}
	return counts
}
