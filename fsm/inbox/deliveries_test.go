package inbox

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// TestG1MessagesTakeEffectOnce simulates two workers that consume an at-least-once queue over a
// network that drops, delays and duplicates packets. Workers crash, leaders with skewed clocks take
// over, the cluster has outages, and an operator resolves uncertain messages. The simulation tracks
// the real effects separately and checks the inbox's responses against them.
func TestG1MessagesTakeEffectOnce(t *testing.T) {
	seen := map[string]int{}
	unseen := func() []string {
		want := []string{"effect", "effect outside", "downstream knew the key", "fenced", "in progress", "uncertain", "stale",
			"duplicate", "abandoned", "extended", "grant came too late", "resolved as applied", "resolved as not applied"}
		return slices.DeleteFunc(want, func(name string) bool { return seen[name] > 0 })
	}
	slow.Cover(t, 1, unseen, func() {
		rapid.Check(t, func(t *rapid.T) {
			for range 20 { // rare cases need many simulations
				w := newSimulation(t, seen)
				for range 100 {
					w.step(t)
					w.checkExternalEffectsAreTracked(t)
				}
				checkInvariants(t, w.b)
				w.settle(t)
			}
		})
	})
}

// rollDie draws a uniformly distributed number in [0, sides). The rapid library's own range
// generators are biased toward small values.
func rollDie(t *rapid.T, sides int, label string) int {
	return rapid.SampledFrom(faces[:sides]).Draw(t, label)
}

var faces = func() (f [64]int) {
	for i := range f {
		f[i] = i
	}
	return f
}()

const (
	testLease  = 10
	testSkew   = 10
	testWindow = 60
)

// delivery is a message together with its actual effects.
type delivery struct {
	Call     // the call that a worker sends
	external bool
	// effects counts the effects in the cluster, and externalEffects counts the effects in the
	// downstream system. The result field holds the result that was recorded with the first effect.
	effects, externalEffects int
	result                   string
	// firstSent is the real time at which the downstream system first received the key.
	firstSent uint64
	// holder is the attempt that has the current grant.
	holder *attempt
	// found is true if an operator confirmed that the external side effect occurred.
	found bool
}

// attempt is the work of one worker on one delivery.
type attempt struct {
	d     *delivery
	nonce byte
	last  *packet // the worker's most recent packet
	fence uint64  // 0 while the worker has no grant
	until uint64  // lease expiry according to the worker's clock
	sent  bool    // the work, including any external side effect, is done
	done  bool    // the worker has finished or crashed
}

// packet is a call in flight. Its "at" field is the real time at which the call was first sent.
type packet struct {
	call Call
	from *attempt
	at   uint64
}

// reply is a response in flight.
type reply struct {
	Response
	to *packet
}

// simulation is an inbox together with simulated workers, clocks and a network.
type simulation struct {
	b          *Inbox
	lim        *Limits
	at         Moment
	real, skew uint64 // the real time, and how far ahead of it the leader's clock runs
	deliveries []*delivery
	workers    [2]*attempt
	net        []*packet
	late       []reply
	nonces     byte
	fences     map[uint64]*attempt
	newest     uint64 // highest sequence number applied
	seen       map[string]int
}

func newSimulation(t *rapid.T, seen map[string]int) *simulation {
	w := &simulation{b: New(), lim: testLimits(), real: 1000, fences: map[uint64]*attempt{}, seen: seen}
	w.lim.Retention, w.lim.MaxSkew, w.lim.Lease = 100_000, testSkew, testLease
	w.lim.TrackFailures = true
	kind, ordered := rollDie(t, 3, "kind"), rollDie(t, 2, "ordered") == 1
	for i := range 2 {
		d := &delivery{external: kind > 0}
		d.Call = Call{Key: Key{ConsumerKey{Name: "c"}, fmt.Sprint("m", i)}, Fingerprint: fmt.Sprint(i)}
		if ordered {
			d.Entity, d.Sequence = "e", uint64(i+1)
		}
		if kind == 2 {
			d.IdempotencyWindow = testWindow
		}
		w.deliveries = append(w.deliveries, d)
	}
	return w
}

func (w *simulation) step(t *rapid.T) {
	i := rollDie(t, len(w.workers), "worker")
	switch action := rollDie(t, 32, "action"); {
	case action < 16 && (w.workers[i] == nil || w.workers[i].done):
		w.deliver(t, i)
	case action < 6:
		w.work(t, w.workers[i])
	case action < 19 && len(w.net) > 0:
		w.applyPacket(t, rollDie(t, min(len(w.net), len(faces)), "packet"))
	case action < 21 && len(w.late) > 0:
		w.receive(w.late[0])
		w.late = w.late[1:]
	case action < 23 && w.workers[i] != nil:
		w.net = append(w.net, w.workers[i].last) // the worker got no response, so it resends its last packet
	case action < 24 && w.workers[i] != nil:
		w.workers[i].done = true // the worker crashes
	case action < 27:
		w.advanceTime(uint64(rollDie(t, 8, "time")), uint64(rollDie(t, 3, "slower")))
	case action < 28:
		w.real += uint64(rollDie(t, 50, "outage"))
	case action < 29:
		w.skew = uint64(rollDie(t, testSkew+1, "skew"))
	case action < 31:
		w.resolve(t, w.deliveries[rollDie(t, 2, "message")])
	default:
		w.b = reload(t, w.b)
	}
}

// advanceTime advances real time and cluster time. Cluster time never runs faster than real time.
func (w *simulation) advanceTime(by, slower uint64) {
	w.real += by
	w.at.Time += by - min(by, slower)
	removeDue(w.b, w.at.Time, 3)
}

// stamp returns the timestamps of the next log entry.
func (w *simulation) stamp() Moment {
	w.at.EntryWall = w.real + w.skew
	w.at.Wall = max(w.at.Wall, w.at.EntryWall)
	return w.at
}

// deliver gives a message to a worker, which sends either Process or Begin.
func (w *simulation) deliver(t *rapid.T, worker int) {
	d := w.deliveries[rollDie(t, len(w.deliveries), "message")]
	w.nonces++
	a := &attempt{d: d, nonce: w.nonces}
	w.workers[worker] = a
	c := d.Call
	c.Kind, c.Owner[0], c.External = Begin, a.nonce, d.external
	if sides := 4; rollDie(t, sides, "one step") == 0 {
		c.Kind, c.Owner[0], c.External, c.IdempotencyWindow, c.Result = Process, 0, false, 0, []byte{a.nonce}
	}
	w.send(a, c)
}

func (w *simulation) send(a *attempt, c Call) {
	a.last = &packet{c, a, w.real}
	w.net = append(w.net, a.last)
}

// work performs the next step of a worker that holds a grant.
func (w *simulation) work(t *rapid.T, a *attempt) {
	c := Call{Key: a.d.Key, Fence: a.fence}
	switch choice := rollDie(t, 8, "work"); {
	case a.fence == 0:
		return
	case !a.sent && w.real >= a.until: // the lease has expired by the worker's clock
		a.done = true
		return
	case !a.sent && choice == 0:
		c.Kind, c.NotSent = Abandon, true
	case !a.sent && choice == 1:
		c.Kind = Extend
	case choice == 2: // the worker shuts down or times out, before or after its downstream request
		c.Kind, c.Reason = Release, "interrupted"
	case !a.sent:
		w.act(t, a)
		return
	case choice == 0:
		c.Kind = Abandon // the worker does not know the outcome
	default:
		c.Kind, c.Result = Complete, []byte{a.nonce}
	}
	w.send(a, c)
	if c.Kind == Abandon || c.Kind == Release {
		a.fence = 0 // the worker stops
	}
}

// act performs an attempt's work. For an external message, it calls the downstream system with the
// idempotency key. Otherwise the work has no visible effect.
func (w *simulation) act(t *rapid.T, a *attempt) {
	a.sent = true
	d := a.d
	if !d.external {
		return
	}
	r, _ := w.b.Get(d.Key)
	require.Equal(t, a.fence, r.Fence, "external work started under a grant that was taken over")
	if d.externalEffects > 0 && w.real < d.firstSent+d.IdempotencyWindow {
		w.seen["downstream knew the key"]++
		return
	}
	d.externalEffects, d.firstSent = d.externalEffects+1, w.real
	w.seen["effect outside"]++
	require.Equal(t, 1, d.externalEffects, "two external side effects for one message")
}

// applyPacket applies a packet to the inbox. The packet may be duplicated, and its response may be
// delayed or lost.
func (w *simulation) applyPacket(t *rapid.T, i int) {
	p := w.net[i]
	if rollDie(t, 5, "again") > 0 {
		w.net = append(w.net[:i:i], w.net[i+1:]...)
	}
	d, ran := apply(w.b, w.stamp(), w.lim, &p.call, effect{response: "ok"})
	require.Nil(t, d.Problem, "%+v", d.Problem)
	w.checkResponse(t, p, &d.Response, ran)
	switch r := (reply{d.Response, p}); rollDie(t, 6, "answer") {
	case 0:
	case 1:
		w.late = append(w.late, r)
	default:
		w.receive(r)
	}
}

// checkResponse checks a response against the message's actual effects.
func (w *simulation) checkResponse(t *rapid.T, p *packet, a *Response, ran bool) {
	d := p.from.d
	w.seen[statusNames[a.Status]]++
	require.LessOrEqual(t, a.Failures, a.Attempts, "a repeated call counted as another failure")
	if a.Status == Abandoned && d.externalEffects > 0 {
		require.True(t, a.MaybeSent, "the response hides a side effect")
	}
	switch {
	case ran:
		w.ran(t, p, a)
	case a.Status == Granted && p.call.Kind == Begin:
		before, known := w.fences[a.Fence]
		require.True(t, !known || before == p.from, "fence %d was given twice", a.Fence)
		w.fences[a.Fence], d.holder = p.from, p.from
	case a.Status == Granted, a.Status == Abandoned:
		require.Same(t, d.holder, p.from, "accepted a call from a worker that does not hold the grant")
	case a.Status == Duplicate:
		require.True(t, d.effects == 1 || d.found, "a message without an effect was reported as a duplicate")
		require.Equal(t, d.result, string(a.Result), "the recorded result differs")
	case a.Status == StaleMessage:
		require.Zero(t, d.effects+d.externalEffects, "a message that took effect was reported as stale")
		require.Greater(t, w.newest, d.Sequence)
	}
}

func (w *simulation) ran(t *rapid.T, p *packet, a *Response) {
	d := p.from.d
	w.seen["effect"]++
	d.effects, d.result = d.effects+1, string(a.Result)
	require.True(t, d.effects == 1 && !d.found, "two effects in the cluster for one message")
	require.True(t, p.call.Kind == Process || d.holder == p.from, "a worker without the grant completed the message")
	require.True(t, d.Entity == "" || d.Sequence > w.newest, "an older message of an entity took effect after a newer one")
	w.newest = max(w.newest, d.Sequence)
	d.holder = nil
}

// receive delivers a response to the waiting worker. The worker measures its lease from the time at
// which it first sent the call.
func (w *simulation) receive(r reply) {
	a := r.to.from
	switch {
	case a.done || a.last != r.to:
		return
	case r.Status != Granted:
		a.done = true
		return
	case r.to.call.Kind == Extend:
		w.seen["extended"]++
	case w.real >= r.to.at+testLease:
		w.seen["grant came too late"]++
		a.done = true
	}
	a.fence, a.until = r.Fence, max(a.until, r.to.at+testLease)
}

// resolve simulates an operator who checks the downstream system and resolves an uncertain message.
func (w *simulation) resolve(t *rapid.T, d *delivery) {
	if r, ok := w.b.Get(d.Key); !ok || r.State != Uncertain {
		return
	}
	c := Call{Kind: Resolve, Key: d.Key, Verdict: WasNotApplied}
	if d.externalEffects > 0 {
		c.Verdict, c.Result = WasApplied, []byte("found")
	}
	decision, _ := apply(w.b, w.stamp(), w.lim, &c, effect{})
	switch {
	case decision.Problem != nil:
		require.Equal(t, NotResolvable, decision.Problem.Code)
		return
	case d.externalEffects > 0:
		d.found, d.result, w.newest = true, "found", max(w.newest, d.Sequence)
		w.seen["resolved as applied"]++
	default:
		w.seen["resolved as not applied"]++
	}
	d.holder = nil
}

// checkExternalEffectsAreTracked checks the messages that had an external side effect but are not
// recorded as completed. Each such message must be in progress, uncertain, or released within its
// idempotency window, so that no worker treats it as new.
func (w *simulation) checkExternalEffectsAreTracked(t *rapid.T) {
	for _, d := range w.deliveries {
		if d.externalEffects > 0 && d.effects == 0 && !d.found {
			r, ok := w.b.Get(d.Key)
			require.True(t, ok && r.External && !r.State.terminal(), "the inbox lost track of a possible external side effect: %+v", r)
		}
	}
}

// settle redelivers every message until it is finished or uncertain, then advances time past all
// retention periods.
func (w *simulation) settle(t *rapid.T) {
	w.net = nil
	for _, d := range w.deliveries {
		for range 10 {
			w.advanceTime(testLease, 0)
			w.nonces++
			a := &attempt{d: d, nonce: w.nonces}
			c := d.Call
			c.Kind, c.Owner[0], c.External = Begin, a.nonce, d.external
			if got := w.finish(t, a, c); got != Granted && got != InProgressMessage {
				break
			}
		}
		r, _ := w.b.Get(d.Key)
		done := d.effects == 1 || d.found
		require.True(t, done || r.State == Stale || (r.State == Uncertain && d.external), "the effect of a message is missing: %+v", r)
	}
	w.at.Time += w.lim.Retention + testWindow
	removeDue(w.b, w.at.Time, 100)
	left := w.b.Stats()
	require.Equal(t, left.Uncertain, left.Records, "only uncertain messages may outlive the retention")
	require.Zero(t, left.Entities)
	checkInvariants(t, w.b)
}

// finish sends Begin and, if it is granted, does the work and sends Complete. It returns the status
// of the last call.
func (w *simulation) finish(t *rapid.T, a *attempt, c Call) Status {
	for {
		w.send(a, c)
		d, ran := apply(w.b, w.stamp(), w.lim, &c, effect{response: "ok"})
		require.Nil(t, d.Problem)
		w.checkResponse(t, a.last, &d.Response, ran)
		if c.Kind != Begin || d.Response.Status != Granted {
			return d.Response.Status
		}
		w.receive(reply{d.Response, a.last})
		w.act(t, a)
		c = Call{Kind: Complete, Key: a.d.Key, Fence: a.fence}
	}
}
