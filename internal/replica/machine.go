package replica

import (
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/replica/watch"
	"github.com/kvonce/kvonce/internal/sys/faultpoint"
)

// machine adapts the state machine to Raft. Only Raft's apply goroutine and the archiver modify the
// state. All other goroutines read the view, an immutable copy published after each batch.
type machine struct {
	log           *slog.Logger
	prepareLevel  func(level uint64) error // see Config.PrepareLevel
	fatal         func(error)
	waitStored    func(index uint64) error // blocks until the entry is on this node's disk
	onCommit      func()                   // called before committed entries are applied
	beforePublish func(*fsm.State)         // see Config.BeforePublish
	beforeApply   func(entry []byte)       // see Config.BeforeApply
	archiver      *archiver                // nil without an archive
	stateMu       sync.Mutex               // guards the state field
	state         *fsm.State
	// mutations holds the key changes that have not been published yet; guarded by stateMu.
	mutations     []fsm.Mutation
	mutationBytes int
	watches       *watch.Hub // nil when the log is replayed offline
	view          atomic.Pointer[fsm.State]
	// advancedAt is when the view last moved to another entry. It is set before the view.
	advancedAt atomic.Pointer[time.Time]
	// digests holds the state digest after each recent entry.
	digests digests
	// restores counts the snapshots that have replaced the state.
	restores atomic.Uint64
	// snapshotOrder is a lock, held while the node completes its own snapshot or installs one.
	snapshotOrder chan struct{}
	// appliedBytes is the total size of the entries that this process has applied.
	appliedBytes atomic.Int64
	replay       replay
	latency      prometheus.Histogram
	// busy is true while Raft's apply goroutine is in ApplyBatch or Snapshot.
	busy atomic.Bool
	// abandoned, once set, aborts the current snapshot and all later ones.
	abandoned atomic.Bool
	// failed is set when the archive has failed; see archiveFailed.
	failed atomic.Bool

	mu      sync.Mutex
	changed chan struct{} // closed when the next view is published
}

// applied is the result of applying one entry, which Raft returns through the entry's future.
type applied struct {
	results []fsm.Result
	err     error
	took    time.Duration // includes the entry's share of the time to prefetch from the archive
}

// errNotStored means that the log or the archive failed and the process is about to exit. Other
// nodes may still have the entry.
var errNotStored = errors.New("the node's storage has failed")

func newMachine(log *slog.Logger, prepareLevel func(uint64) error, fatal func(error)) *machine {
	m := &machine{log: log, prepareLevel: prepareLevel, fatal: fatal, waitStored: func(uint64) error { return nil }, onCommit: func() {},
		state: fsm.New(), changed: make(chan struct{}),
		snapshotOrder: make(chan struct{}, 1),
		latency:       newLatencyHistogram("apply", "Time to apply one batch of log entries to the state machine, in seconds.")}
	m.publish()
	return m
}

// ApplyBatch implements raft.BatchingFSM. It returns one response per entry, even for the
// configuration entries that Raft includes in the batch.
func (m *machine) ApplyBatch(logs []*raft.Log) []any {
	m.busy.Store(true)
	defer m.busy.Store(false)
	faultpoint.Hit(faultpoint.BeforeApply)
	defer faultpoint.Hit(faultpoint.AfterApply)
	out := make([]any, len(logs))
	if err := m.applyBatch(logs, out); err != nil {
		// Raft considers the entries applied, so this state must never be written to a snapshot.
		m.abandoned.Store(true)
		for i := range out {
			out[i] = applied{err: errNotStored}
		}
	}
	return out
}

func (m *machine) applyBatch(logs []*raft.Log, out []any) error {
	if err := m.waitStored(logs[len(logs)-1].Index); err != nil {
		return err
	}
	m.onCommit()
	for _, l := range logs {
		if m.beforeApply != nil && l.Type == raft.LogCommand {
			m.beforeApply(l.Data)
		}
	}
	var prefetching time.Duration
	if m.archiver != nil {
		prefetching = m.archiver.prepare(logs)
	}
	m.stateMu.Lock()
	defer m.stateMu.Unlock()
	if m.failed.Load() {
		return errNotStored
	}
	began := time.Now()
	defer func() {
		took := time.Since(began)
		m.replay.applied(took)
		m.latency.Observe(took.Seconds())
	}()
	if err := inbox.CatchArchiveError(func() error { m.applyEntries(logs, out, prefetching); return nil }); err != nil {
		m.archiveFailed(err)
		return err
	}
	m.publish()
	return nil
}

func (m *machine) applyEntries(logs []*raft.Log, out []any, prefetching time.Duration) {
	awaited, bytes := firstAwaited(logs), 1
	for _, l := range logs {
		bytes += len(l.Data)
	}
	for i, l := range logs {
		if l.Type != raft.LogCommand {
			continue
		}
		began := time.Now()
		done := m.applyEntry(l)
		done.took = time.Since(began) + prefetching/time.Duration(bytes)*time.Duration(len(l.Data))
		if i < awaited {
			done = applied{err: errResponseDropped}
		}
		out[i] = done
	}
}

// firstAwaited returns the position in a batch of the first entry that callers may be waiting for.
// A leader has at most maxEntries entries in flight, so no caller waits for earlier entries.
// Keeping their results would only multiply the memory that a node needs while catching up.
func firstAwaited(logs []*raft.Log) int {
	commands := 0
	for i, l := range slices.Backward(logs) {
		if l.Type == raft.LogCommand {
			commands++
		}
		if commands == maxEntries {
			return i
		}
	}
	return 0
}

// applyEntry applies one command entry without publishing the state.
func (m *machine) applyEntry(l *raft.Log) applied {
	results, err := m.state.Apply(l.Index, l.Term, l.Data)
	if err != nil {
		m.log.Error("cannot decode log entry; every node skips it", "index", l.Index, "term", l.Term, "error", err)
	}
	m.appliedBytes.Add(int64(len(l.Data)))
	m.collectMutations()
	m.digests.add(l.Index, m.state.Digest(), onlyDigestReports(results))
	m.verifyDigestReports(results)
	return applied{results: results, err: err}
}

// collectMutations keeps the last entry's key changes until they are published.
func (m *machine) collectMutations() {
	added := m.state.Mutations()
	if len(added) > 0 && m.mutationBytes > fsm.MaxMutationBytes {
		m.mutations, m.mutationBytes = nil, 0
	}
	m.mutations = append(m.mutations, added...)
	for i := range added {
		m.mutationBytes += added[i].Size()
	}
}

// verifyDigestReports stops the node if its state digest differs from a digest that a quorum has reported.
func (m *machine) verifyDigestReports(results []fsm.Result) {
	for i := range results {
		c := results[i].DigestReport
		if c == nil || c.Scheme != fsm.DigestScheme {
			continue
		}
		if own, known := m.digests.at(c.Index); known && own != c.Sum {
			m.fatal(NewExclusion(Diverged, "state digest at entry %d is %016x, but a majority of the voters has %016x: "+
				"memory or disk is corrupt; replace the node under a new id", c.Index, own, c.Sum))
		}
	}
}

// onlyDigestReports reports whether an entry's results consist only of digest reports.
func onlyDigestReports(results []fsm.Result) bool {
	for i := range results {
		if results[i].DigestReport == nil {
			return false
		}
	}
	return len(results) > 0
}

// Apply implements raft.FSM. Raft calls ApplyBatch instead.
func (m *machine) Apply(l *raft.Log) any { return m.ApplyBatch([]*raft.Log{l})[0] }
