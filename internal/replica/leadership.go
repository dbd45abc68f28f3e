package replica

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
	"github.com/kvonce/kvonce/internal/sys/faultpoint"
)

const (
	// barrierTimeout is the timeout for one attempt to commit a new leader's barrier.
	// barrierRetryDelay is the delay before the next attempt.
	barrierTimeout    = 5 * time.Second
	barrierRetryDelay = 50 * time.Millisecond
	// housekeepingInterval is how often the leader runs its housekeeping.
	housekeepingInterval = 200 * time.Millisecond
	// expiryDelay is the pause between log entries whose only purpose is to remove expired data.
	// The pause keeps these entries from delaying other writes.
	expiryDelay = 5 * time.Millisecond
)

// leadRaft is the subset of *raft.Raft that the leadership type uses.
type leadRaft interface {
	raftLog
	Barrier(timeout time.Duration) raft.Future
	CurrentTerm() uint64
	State() raft.RaftState
}

// leadership runs the tasks that only a leader performs. It opens and closes the gate that admits
// requests, and proposes the leader's internal entries, such as node records and ticks.
type leadership struct {
	raft     leadRaft
	gate     *gate
	clock    *clock
	machine  *machine
	proposer *proposer
	// records returns the node records learned from handshakes, including this node's own.
	records func() []fsm.Node
	// genesis is the initial state of a new cluster, without its ID.
	genesis     fsm.Genesis
	initialAuth func() bool // see Peers.InitialAuth
	// correctAddresses updates the addresses of members that have moved.
	correctAddresses func(context.Context)
	pace             func(context.Context) // see pacer
	digestCheck      *digestChecker
	upgrader         *levelUpgrader
	log              *slog.Logger

	// stopLeading stops the current term's goroutine and waits for it to exit. This field is owned
	// by the goroutine that calls the changed method.
	stopLeading func()
}

// changed is called when Raft reports that this node gained or lost leadership. Calls must not
// overlap.
func (l *leadership) changed(ctx context.Context, leader bool) {
	l.stop()
	if !leader {
		faultpoint.Hit(faultpoint.OnLost)
		l.log.Info("leadership lost")
		return
	}
	faultpoint.Hit(faultpoint.OnGained)
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	l.stopLeading = func() { cancel(); <-done }
	go func() {
		defer close(done)
		l.lead(ctx)
	}()
}

// stop stops the leader's background work, if it is running.
func (l *leadership) stop() {
	if l.stopLeading != nil {
		l.stopLeading()
		l.stopLeading = nil
	}
}

// lead waits until all entries from earlier terms are applied and the state can serve. It then opens
// the gate, and runs the leader's background work until ctx is done.
func (l *leadership) lead(ctx context.Context) {
	if !l.barrier(ctx) {
		return
	}
	term := l.raft.CurrentTerm()
	if l.raft.State() != raft.Leader {
		return
	}
	l.clock.reset()
	l.gate.open(term)
	defer l.gate.close()
	l.log.Info("leading", "term", term)
	l.serve(ctx)
}

func (l *leadership) barrier(ctx context.Context) bool {
	for ctx.Err() == nil && l.raft.State() == raft.Leader {
		attempt, cancel := context.WithTimeout(ctx, barrierTimeout)
		err := raftguard.Await(attempt, l.raft.Barrier(barrierTimeout))
		if err == nil {
			err = l.commitOpeningEntries(attempt)
		}
		cancel()
		if err == nil {
			return true
		}
		l.log.Warn("could not commit the first entries of the new term", "error", err)
		select {
		case <-time.After(barrierRetryDelay):
		case <-ctx.Done():
		}
	}
	return false
}

// serve runs the leader's periodic tasks until ctx is done. Each task has its own goroutine,
// because housekeeping waits for other nodes and for the log, and must not delay the clock.
func (l *leadership) serve(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { every(ctx, clockInterval, l.advanceClock) })
	wg.Go(func() { every(ctx, housekeepingInterval, l.housekeeping) })
	wg.Go(func() { every(ctx, clockInterval, l.removeExpired) })
	wg.Go(func() { every(ctx, addressCheckInterval, l.correctAddresses) })
	wg.Go(func() { l.pace(ctx) })
	wg.Wait()
}

// every calls f immediately and then at intervals of d until ctx is done.
func every(ctx context.Context, d time.Duration, f func(context.Context)) {
	tick := time.NewTicker(d)
	defer tick.Stop()
	for {
		f(ctx)
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// advanceClock advances the cluster clock, and proposes a tick if the state needs the new time.
func (l *leadership) advanceClock(context.Context) {
	l.clock.advance()
	view := l.machine.View()
	regularTick := l.clock.tickDue() && view.Expirable()
	// Reads and watches see that a key has expired only once an entry has reached its deadline.
	deadline, ok := view.NextKeyOrClientDeadline()
	expiryTick := ok && l.clock.reachedSinceStamp(deadline)
	if regularTick || expiryTick {
		l.tick()
	}
}

// removeExpired proposes ticks until no expired data is left. Each tick removes only a limited
// amount of data.
func (l *leadership) removeExpired(ctx context.Context) {
	for {
		next := l.machine.nextPublish()
		if !l.machine.View().Overdue() {
			return
		}
		l.tick()
		select {
		case <-next:
		case <-ctx.Done():
			return
		}
		select {
		case <-time.After(expiryDelay):
		case <-ctx.Done():
			return
		}
	}
}

// housekeeping proposes any pending internal updates: node records, a feature level upgrade, and the
// digest that the voters agree on.
func (l *leadership) housekeeping(ctx context.Context) {
	view := l.machine.View()
	l.proposeRecords(ctx, view)
	if level := l.upgrader.due(ctx, view); level > 0 {
		item := l.settingsForLevel(view, level)
		l.proposer.Propose(Proposal{Internal: true, NewLevel: level, Item: item, Waiter: IgnoreResult{}})
	}
	if report, ok := l.digestCheck.report(ctx); ok {
		l.proposeAndWait(ctx, fsm.Item{Kind: fsm.ItemDigestReport, DigestReport: report})
	}
}

// settingsForLevel returns the item that initializes the settings which a higher feature level adds
// or uncaps, because the genesis entry could not include them. It returns nil if there are none.
func (l *leadership) settingsForLevel(view *fsm.State, to uint64) *fsm.Item {
	initial, from := l.genesis.Settings, view.Level()
	changes := append(initial.AddedBetween(from, to), initial.UncappedBetween(from, to, view.Settings())...)
	if len(changes) == 0 {
		return nil
	}
	command := fsm.Command{Kind: fsm.SetSettings, Changes: changes}
	return &fsm.Item{Kind: fsm.ItemUnregistered, Command: command.Encode()}
}

// proposeRecords proposes each node record that is missing from the state or has changed.
func (l *leadership) proposeRecords(ctx context.Context, view *fsm.State) {
	for _, n := range l.records() {
		if was, ok := view.Node(n.ID); !ok || *was != n {
			l.proposeAndWait(ctx, fsm.Item{Kind: fsm.ItemNode, Node: n})
		}
	}
}

// tick proposes an entry that only advances cluster time.
func (l *leadership) tick() {
	l.proposer.Propose(Proposal{Internal: true, Waiter: IgnoreResult{}})
}

// proposeAndWait proposes an internal item and waits until the item is applied, the proposal fails,
// or ctx is done.
func (l *leadership) proposeAndWait(ctx context.Context, it fsm.Item) {
	done := make(chan error, 1)
	l.proposer.Propose(Proposal{Internal: true, Item: &it, Size: 512,
		Waiter: ReplyFunc(func(_ fsm.Result, err error) { done <- err })})
	select {
	case err := <-done:
		if err != nil {
			l.log.Debug("internal proposal failed; will retry", "error", err)
		}
	case <-ctx.Done():
	}
}
