// Package replica runs the state machine under Raft on one node.
//
// Propose appends writes to the log. Read confirms leadership with a quorum for a linearizable
// read, and View returns the most recently applied state.
package replica

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/semaphore"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
	"github.com/kvonce/kvonce/internal/replica/watch"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Replica combines a Raft node, the raftguard wrappers, the state machine, and the write and read
// paths. Create one with New.
type Replica struct {
	config         Config
	raft           *raft.Raft
	transport      *raftguard.Transport
	reconnect      *reconnectTransport
	sender         *archiveSender
	laggards       *laggards
	applyLag       *applyLag
	watched        *raftguard.WatchedLog
	held           *heldLog
	entries        raft.LogStore // the log as it is stored
	syncLatency    prometheus.Histogram
	ahead          *raftguard.Ahead
	notify         *raftguard.Notify
	transfer       *raftguard.Transfer
	machine        *machine
	gate           *gate
	proposer       *proposer
	pacer          *pacer
	reads          *reader
	digestCheck    *digestChecker
	clocks         *ClockMonitor
	lead           *leadership
	membershipLock *semaphore.Weighted // serializes membership changes
	// failoverTerm is the last term for which the PeerDisconnected method started a fast failover.
	failoverTerm   atomic.Uint64
	lastLeaderExit atomic.Pointer[leaderExit]
	// leaderChanges counts how often this node has learned of a new leader.
	leaderChanges atomic.Uint64
	nextLeader    leaderSignal
	pulse         pulse
	snapshotter   *Snapshotter
	diskSpeed     diskSpeed
	files         FileStatus
	fitness       atomic.Value // the argument of SetFitness
	// logAtStart is the last log index at startup. The replayed channel is closed once the state
	// has caught up with that index.
	logAtStart uint64
	replayed   chan struct{}
}

// New restores the newest snapshot and starts Raft, which begins to contact its peers. Call Run to
// start the replica's other goroutines.
func New(c Config) (*Replica, error) {
	c.Directories = cmp.Or(c.Directories, &Directories{})
	r := &Replica{config: c, gate: &gate{}, notify: raftguard.NewNotify(),
		replayed: make(chan struct{}), membershipLock: semaphore.NewWeighted(1),
		syncLatency: newLatencyHistogram("disk_sync", "Time to write and sync a batch of Raft log entries, in seconds.")}
	r.machine = newMachine(c.Log, c.PrepareLevel, c.Fatal)
	r.machine.watches = watch.NewHub(c.Tuning.WatchHistoryBytes)
	r.machine.viewObserver = r
	r.machine.beforeApply = c.BeforeApply
	r.machine.useArchive(c.Stores, c.Tuning.ArchiveRecords)
	r.digestCheck = &digestChecker{self: c.ID, machine: r.machine, remotes: c.Remotes, log: c.Log}
	r.clocks = &ClockMonitor{self: c.ID, now: c.Now, remotes: c.Remotes, log: c.Log,
		genesisMaxSkew: c.Genesis.Settings[fsm.MaxClockSkew], heartbeatTimeout: c.Tuning.HeartbeatTimeout,
		view: r.machine.View, members: r.Members, bestVoter: r.bestVoter, handOver: r.HandOver}
	if err := r.restoreNewest(c.Stores); err != nil {
		return nil, err
	}
	r.resumeWatchHistory()
	logs, err := r.startRaft()
	if err != nil {
		return nil, err
	}
	r.clocks.raft = r.raft
	if a := r.machine.archiver; a != nil {
		a.sealTurn = r.position
	}
	r.raft.RegisterObserver(raft.NewObserver(nil, false, r.observeLeader))
	r.transport.SetApplied(r.raft.AppliedIndex)
	r.transport.SetTerm(r.raft.CurrentTerm)
	r.transport.SetRaft(r.raft)
	r.ahead.SetLeads(func() bool { return r.raft.State() == raft.Leader })
	leads := r.leadsMember
	r.reconnect.leadsMember.Store(&leads)
	r.sender.leadsMember.Store(&leads)
	clock := &clock{local: c.Now, applied: func() uint64 { return r.machine.View().Time() }}
	r.proposer = newProposer(r.raft, r.gate, clock, r.clocks, &r.config)
	r.reads = newReader(r.raft, logs, r.transport, r.gate, r.machine, r.remoteIndex)
	r.applyLag = &applyLag{raft: r.raft, machine: r.machine, log: logthrottle.Logger{Unthrottled: c.Log}}
	r.transport.SetHold(r.applyLag.hold)
	r.lead = &leadership{raft: r.raft, gate: r.gate, clock: clock, machine: r.machine, proposer: r.proposer,
		records: c.Peers.Records, genesis: c.Genesis, initialAuth: c.Peers.InitialAuth, log: c.Log}
	r.digestCheck.configuration, r.lead.digestCheck = r.Members, r.digestCheck
	r.pacer = newPacer(r)
	r.lead.correctAddresses, r.lead.pace = r.CorrectAddresses, r.pacer.run
	r.lead.upgrader = &levelUpgrader{members: r.Members, queryLevel: c.Peers.FeatureLevel, log: c.Log}
	r.transfer = raftguard.NewTransfer(r.raft, r.probeServer, c.Fatal)
	r.snapshotter = &Snapshotter{tuning: c.Tuning, log: c.Log, raft: r.raft, store: c.Stores.Snapshots,
		machine: r.machine, watched: r.watched, held: r.held, laggards: r.laggards, files: &r.files,
		final: make(chan chan struct{})}
	return r, nil
}

// Run runs the replica until ctx is done. It then stops proposing and replies to all waiting
// callers.
func (r *Replica) Run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { r.proposer.Run(ctx) })
	wg.Go(func() { r.reads.Run(ctx) })
	wg.Go(func() { r.transfer.Run(ctx) })
	wg.Go(func() { r.snapshotter.run(ctx) })
	wg.Go(func() { r.watchMembership(ctx) })
	wg.Go(func() { r.clocks.run(ctx) })
	wg.Go(func() { r.watchPulse(ctx) })
	wg.Go(func() { r.diskSpeed.run(ctx, r.config.ID) })
	wg.Go(func() { r.watchStartupReplay(ctx) })
	wg.Go(func() { r.Watches().Run(ctx) })
	wg.Go(func() { r.guardWatchers(ctx) })
	wg.Go(func() { r.notify.Run(ctx, func(leader bool) { r.lead.changed(ctx, leader) }) })
	if a := r.machine.archiver; a != nil {
		wg.Go(func() { a.Run(ctx) })
	}
	wg.Wait()
	r.lead.stop()
}

// Close rejects new proposals, and waits until the accepted ones have completed or ctx is done.
func (r *Replica) Close(ctx context.Context) {
	r.proposer.Close()
	r.proposer.Drain(ctx)
}

// Closed reports whether Close was called or Run has returned.
func (r *Replica) Closed() bool { return r.proposer.queue.Draining() }

// Shutdown aborts any snapshot in progress and stops Raft. It stops waiting when ctx is done. The
// transport must be closed first, because Raft may be blocked receiving a snapshot that never
// completes.
func (r *Replica) Shutdown(ctx context.Context) error {
	r.machine.abandoned.Store(true)
	r.reconnect.stop()
	if a := r.machine.archiver; a != nil {
		a.stop()
	}
	if r.files.Halted() { // Raft has been shut down, and may never finish.
		return r.transport.Close()
	}
	if err := raftguard.Await(ctx, r.raft.Shutdown()); err != nil {
		return fmt.Errorf("raft did not shut down: %w", err)
	}
	return nil
}

// Propose queues a proposal for the log, or rejects it by replying to its waiter with an error.
func (r *Replica) Propose(p Proposal) { r.proposer.Propose(p) }

// Read calls done with a view that includes every write acknowledged before this call. The done
// callback must not block.
func (r *Replica) Read(done func(*fsm.State, error)) { r.reads.Read(done) }

// Age returns an upper bound on the staleness of the current view. The known result is false until
// a call to Read has succeeded.
func (r *Replica) Age() (age time.Duration, known bool) { return r.reads.Age() }

// View returns the immutable state after the last applied batch.
func (r *Replica) View() *fsm.State { return r.machine.View() }

// Changed returns a channel that is closed when the next view is published.
func (r *Replica) Changed() <-chan struct{} { return r.machine.nextPublish() }

// Leads returns nil if this node is the leader and ready to propose, and ErrNotLeader otherwise.
func (r *Replica) Leads() error { return r.gate.check() }

// Leader returns the leader's ID, term and client address, or nil if no leader is known.
func (r *Replica) Leader() *kvoncev1.Leader {
	_, id := r.raft.LeaderWithID()
	if id == "" {
		return nil
	}
	l := &kvoncev1.Leader{NodeId: string(id), Term: r.raft.CurrentTerm()}
	if n, ok := r.View().Node(string(id)); ok {
		l.ClientAddress = n.ClientAddress
	}
	return l
}

// OtherLeader returns the leader's ID, or "" if this node is the leader or no leader is known.
func (r *Replica) OtherLeader() string {
	if id := r.Leader().GetNodeId(); id != string(r.config.ID) {
		return id
	}
	return ""
}

// Members returns Raft's latest configuration, which may not be committed yet.
func (r *Replica) Members() raft.Configuration { return r.raft.GetConfiguration().Configuration() }

// position returns this node's index among the members, or 0 if it is not a member.
func (r *Replica) position() int {
	return max(0, slices.IndexFunc(r.Members().Servers, func(s raft.Server) bool { return s.ID == r.config.ID }))
}
