package sim

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

const (
	longestFault = 3500 * time.Millisecond
	// lossPeriod is long enough for every worker to send a request whose response is then lost.
	lossPeriod = 300 * time.Millisecond

	failedTransfer   = "failed-transfer"
	transferAttempts = 5
	// catchUpTime lets a follower receive the entries that it missed during a short cut.
	catchUpTime = 200 * time.Millisecond
)

// fault may stop the cluster, and may overlap with other faults, so only safety is required during it.
type fault struct {
	name  string
	begin func(r *round, target *member)
}

var faults = []fault{
	{"crash", (*round).kill},
	{"crash-with-lost-responses", func(r *round, m *member) { r.holdResponses(); r.kill(m); r.heal() }},
	{"crash-all", (*round).killAll},
	{"terminate", (*round).terminate},
	{"terminate-all", (*round).terminateAll},
	{"isolate", (*round).isolate},
	{"isolate-follower", (*round).isolateFollower},
	{"split", (*round).split},
	{"mute", func(r *round, m *member) { r.cut(m.id, r.anotherThan(m).id) }},
	{"deaf", (*round).deafen},
	{"cut-clients", func(r *round, _ *member) { r.holdResponses(); r.resetClients() }},
	{"lose-responses", func(r *round, _ *member) { r.holdResponses(); r.resetClients(); r.heal() }},
	{"lose-forwarded-responses", (*round).loseForwardedResponses},
	{"latency", func(r *round, _ *member) { r.delay(usualLatency + upTo(r.random, 150*time.Millisecond)) }},
	{"narrow-link", func(r *round, m *member) { r.limit(m.id, r.anotherThan(m).id, 20_000) }},
	{"slow-apply", func(r *round, m *member) { m.slow(upTo(r.random, 50*time.Millisecond)) }},
	{"fill-disk", func(_ *round, m *member) { m.full.Store(true) }},
	{"transfer", (*round).transfer},
	{failedTransfer, (*round).transferToSilentTarget},
}

// inject runs a fault, mostly against the leader.
func (r *round) inject(f fault) {
	target := oneOf(r.random, r.members()...)
	if leader := r.claimant(); r.random.IntN(4) > 0 && leader != nil {
		target = leader
	}
	r.recorder.Event(history.Event{Type: history.FaultInjected, Fault: f.name, Node: target.id})
	f.begin(r, target)
	time.Sleep(upTo(r.random, longestFault))
	r.startStopped()
	switch r.random.IntN(6) {
	case 0: // The next fault adds to this one.
	case 1:
		r.healLate(func() bool { return rand.N(2) == 0 })
	default:
		r.healLate(func() bool { return true })
		r.repairNodes()
		r.recorder.Event(history.Event{Type: history.FaultHealed, Fault: f.name})
	}
}

// repair ends all faults.
func (r *round) repair() {
	r.heal()
	r.repairNodes()
}

func (r *round) repairNodes() {
	for _, m := range r.members() {
		m.full.Store(false)
		m.applyDelay.Store(nil)
	}
	r.startStopped()
}

func (r *round) startStopped() {
	for _, m := range r.members() {
		if m.process.Load() == nil {
			r.start(m)
			r.recorder.Event(history.Event{Type: history.Started, Node: m.id})
		}
	}
}

func (r *round) anotherThan(m *member) *member { return oneOf(r.random, r.others(m)...) }

func (r *round) kill(m *member) {
	r.crash(m)
	r.recorder.Event(history.Event{Type: history.Exited, Node: m.id})
}

func (r *round) killAll(*member) {
	r.holdResponses()
	for _, m := range r.members() {
		r.kill(m)
	}
	r.heal()
}

// terminateAll is a planned restart, after which watches resume from the nodes' saved histories.
func (r *round) terminateAll(*member) {
	var stopping sync.WaitGroup
	for _, m := range r.members() {
		stopping.Go(func() { r.terminate(m) })
	}
	stopping.Wait()
}

// isolateFollower tries to hold back an append to a follower that has applied its whole log. It lasts
// until that append has timed out, so that a snapshot can overtake it.
func (r *round) isolateFollower(leader *member) {
	m := r.anotherThan(leader)
	for range 500 {
		if s := m.stats(); s.AppliedIndex == s.LastLogIndex && leader.stats().LastLogIndex > s.LastLogIndex {
			break
		}
		time.Sleep(usualLatency * 3 / 4)
	}
	r.isolate(m)
	time.Sleep(3 * time.Second)
}

// split separates the largest minority that includes m from the other nodes.
func (r *round) split(m *member) {
	others := r.others(m)
	r.random.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	companions := len(r.slots)/2 - 1
	for _, a := range append(others[:companions:companions], m) {
		for _, b := range others[companions:] {
			r.cut(a.id, b.id)
			r.cut(b.id, a.id)
		}
	}
}

func (r *round) deafen(m *member) {
	for _, other := range r.others(m) {
		r.cut(other.id, m.id)
	}
}

func (r *round) holdResponses() {
	for _, m := range r.members() {
		r.cut(m.id, clientHost)
	}
	time.Sleep(lossPeriod)
}

func (r *round) resetClients() { r.reset(func(c *conn) bool { return c.host == r.clients }) }

// loseForwardedResponses lets a leader commit what a follower forwards, without telling it.
func (r *round) loseForwardedResponses(m *member) {
	for _, other := range r.others(m) {
		r.cut(m.id, other.id)
		time.Sleep(lossPeriod)
		r.reset(func(c *conn) bool { return c.host.name == other.id && c.peer.host.name == m.id })
		r.heal()
		time.Sleep(lossPeriod)
	}
}

func (r *round) transfer(*member) {
	ctx, cancel := context.WithTimeout(r.t.Context(), longestFault)
	defer cancel()
	_, _ = r.admin.TransferLeader(ctx, "") // An earlier fault may prevent it.
}

// transferToSilentTarget makes several attempts. A write that commits during the leader's probe
// leaves the silenced target behind, and the leader then rejects the transfer before Raft begins it.
func (r *round) transferToSilentTarget(m *member) {
	leader := r.claimant()
	if m == leader {
		m = r.anotherThan(m)
	}
	for range transferAttempts {
		ctx, cancel := context.WithTimeout(r.t.Context(), longestFault)
		began := r.failTransfer(ctx, r.admin, m)
		cancel()
		if began {
			r.recorder.Event(history.Event{Type: history.FaultConfirmed, Fault: failedTransfer})
			time.Sleep(2 * time.Second) // Healing sooner would let the transfer complete.
			return
		}
		if leader == nil || r.claimant() != leader {
			return
		}
		r.healLink(leader.id, m.id)
		time.Sleep(catchUpTime)
	}
}
