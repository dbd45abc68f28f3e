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
	// The collaborators. They do not change once Raft has started.
	log          *slog.Logger
	disk         localLog
	followers    commitAnnouncer
	viewObserver viewObserver             // nil when the log is replayed offline
	watches      *watch.Hub               // nil when the log is replayed offline
	archiver     *archiver                // nil without an archive
	fatal        func(error)              // see Config.Fatal
	prepareLevel func(level uint64) error // see Config.PrepareLevel
	beforeApply  func(entry []byte)       // see Config.BeforeApply

	// stateMu guards the next three fields.
	stateMu sync.Mutex
	state   *fsm.State
	// mutations holds the key changes that have not been published yet, and mutationBytes their
	// size.
	mutations     []fsm.Mutation
	mutationBytes int

	// view is a copy of the state as it was last published. It is never nil.
	view atomic.Pointer[fsm.State]
	// advancedAt is when the view last moved to another entry. It is set before the view.
	advancedAt atomic.Pointer[time.Time]
	// changedMu guards changed, which is closed and replaced when a view is published.
	changedMu sync.Mutex
	changed   chan struct{}

	// snapshotOrder is a lock, held while the node completes its own snapshot or installs one.
	snapshotOrder chan struct{}
	// restores counts the snapshots that have replaced the state.
	restores atomic.Uint64
	// abandoned, once set, aborts the current snapshot and all later ones.
	abandoned atomic.Bool
	// failed is set when the archive has failed; see archiveFailed.
	failed atomic.Bool

	// digests holds the state digest after each recent entry.
	digests digests
	// busy is true while Raft's apply goroutine is in ApplyBatch or Snapshot.
	busy atomic.Bool
	// appliedBytes is the total size of the entries that this process has applied.
	appliedBytes atomic.Int64
	replay       replay // estimates how long a restart would take
	latency      prometheus.Histogram
}

// localLog is this node's copy of the log. [raftguard.Ahead] implements it.
type localLog interface {
	// Wait blocks until the entry at index is on this node's disk.
	Wait(index uint64) error
}

// commitAnnouncer tells followers about a commit. [raftguard.Transport] implements it.
type commitAnnouncer interface {
	AnnounceCommit()
}

// viewObserver sees each view before any reader does. [Replica] implements it.
type viewObserver interface {
	beforePublish(view *fsm.State)
}

// withoutRaft is the localLog and the commitAnnouncer of a machine that Raft does not run.
type withoutRaft struct{}

func (withoutRaft) Wait(uint64) error { return nil }
func (withoutRaft) AnnounceCommit()   {}

// applied is the result of applying one entry, which Raft returns through the entry's future.
type applied struct {
	results []fsm.Result // nil if err is set
	err     error
	took    time.Duration // includes the entry's share of the time to prefetch from the archive
}

// errNotStored means that the log or the archive failed and the process is about to exit. Other
// nodes may still have the entry.
var errNotStored = errors.New("the node's storage has failed")

func newMachine(log *slog.Logger, prepareLevel func(uint64) error, fatal func(error)) *machine {
	m := &machine{
		log:           log,
		disk:          withoutRaft{},
		followers:     withoutRaft{},
		fatal:         fatal,
		prepareLevel:  prepareLevel,
		state:         fsm.New(),
		changed:       make(chan struct{}),
		snapshotOrder: make(chan struct{}, 1),
		latency: newLatencyHistogram("apply",
			"Time to apply one batch of log entries to the state machine, in seconds."),
	}
	m.publish()
	return m
}

// Apply implements raft.FSM. Raft calls ApplyBatch instead.
func (m *machine) Apply(l *raft.Log) any { return m.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch implements raft.BatchingFSM. It returns one response per entry, even for the
// configuration entries that Raft includes in the batch. The response to a command is an [applied].
func (m *machine) ApplyBatch(logs []*raft.Log) []any {
	m.busy.Store(true)
	defer m.busy.Store(false)
	faultpoint.Hit(faultpoint.BeforeApply)
	defer faultpoint.Hit(faultpoint.AfterApply)
	responses := make([]any, len(logs))
	if err := m.applyWhenStored(logs, responses); err != nil {
		// Raft considers the entries applied, so this state must never be written to a snapshot.
		m.abandoned.Store(true)
		for i := range responses {
			responses[i] = applied{err: errNotStored}
		}
	}
	return responses
}

// applyWhenStored takes the steps that may block before the state is locked, and then applies the
// entries.
func (m *machine) applyWhenStored(logs []*raft.Log, responses []any) error {
	// A leader replicates an entry while it writes it, so Raft can report the commit too early.
	lastIndex := logs[len(logs)-1].Index
	if err := m.disk.Wait(lastIndex); err != nil {
		return err
	}
	m.followers.AnnounceCommit()
	preparationTime := m.callBeforeApply(logs)
	if m.archiver != nil {
		preparationTime += m.archiver.prepare(logs)
	}
	return m.applyAndPublish(logs, responses, preparationTime)
}

// callBeforeApply returns the time that the calls took, so that a simulated slow leader limits its
// entries as a real one does.
func (m *machine) callBeforeApply(logs []*raft.Log) time.Duration {
	if m.beforeApply == nil {
		return 0
	}
	began := time.Now()
	for _, entry := range logs {
		if entry.Type == raft.LogCommand {
			m.beforeApply(entry.Data)
		}
	}
	return time.Since(began)
}

// applyAndPublish applies the entries and publishes the resulting view. If the archive fails, an
// entry may be partly applied, so the state is never published again.
func (m *machine) applyAndPublish(logs []*raft.Log, responses []any, preparationTime time.Duration) error {
	m.stateMu.Lock()
	defer m.stateMu.Unlock()
	if m.failed.Load() {
		return errNotStored
	}
	defer m.recordApplyTime(time.Now())
	err := inbox.CatchArchiveError(func() error {
		m.applyEntries(logs, responses, preparationTime)
		return nil
	})
	if err != nil {
		m.archiveFailed(err)
		return err
	}
	m.publish()
	return nil
}

func (m *machine) recordApplyTime(began time.Time) {
	took := time.Since(began)
	m.replay.applied(took)
	m.latency.Observe(took.Seconds())
}

// applyEntries applies each command entry, and stores its response at the entry's position. The
// entries share the preparation time in proportion to their sizes.
func (m *machine) applyEntries(logs []*raft.Log, responses []any, preparationTime time.Duration) {
	totalBytes := 1 // never 0, because it is a divisor
	for _, entry := range logs {
		totalBytes += len(entry.Data)
	}
	preparationPerByte := preparationTime / time.Duration(totalBytes)
	awaitedFrom := firstAwaited(logs)
	for i, entry := range logs {
		if entry.Type != raft.LogCommand {
			continue
		}
		began := time.Now()
		response := m.applyEntry(entry)
		response.took = time.Since(began) + preparationPerByte*time.Duration(len(entry.Data))
		if i < awaitedFrom {
			response = applied{err: errResponseDropped}
		}
		responses[i] = response
	}
}

// firstAwaited returns the position in a batch of the first entry that callers may be waiting for.
// A leader has at most maxEntries entries in flight, so no caller waits for earlier entries.
// Keeping their results would only multiply the memory that a node needs while catching up.
func firstAwaited(logs []*raft.Log) int {
	commands := 0
	for i, entry := range slices.Backward(logs) {
		if entry.Type == raft.LogCommand {
			commands++
		}
		if commands == maxEntries {
			return i
		}
	}
	return 0
}

// applyEntry applies one command entry without publishing the state.
func (m *machine) applyEntry(entry *raft.Log) applied {
	results, err := m.state.Apply(entry.Index, entry.Term, entry.Data)
	if err != nil {
		m.log.Error("cannot decode log entry; every node skips it",
			"index", entry.Index, "term", entry.Term, "error", err)
	}
	m.appliedBytes.Add(int64(len(entry.Data)))
	m.collectMutations()
	m.digests.add(entry.Index, m.state.Digest(), onlyDigestReports(results))
	m.verifyDigestReports(results)
	return applied{results: results, err: err}
}

// collectMutations keeps the last entry's key changes until they are published. If too many are
// waiting, it drops the earlier ones, and the watch history starts again after the gap.
func (m *machine) collectMutations() {
	added := m.state.Mutations()
	if len(added) > 0 && m.mutationBytes > fsm.MaxMutationBytes {
		m.mutations = nil
		m.mutationBytes = 0
	}
	m.mutations = append(m.mutations, added...)
	for i := range added {
		m.mutationBytes += added[i].Size()
	}
}

// verifyDigestReports stops the node if its state digest differs from a digest that a quorum has
// reported.
func (m *machine) verifyDigestReports(results []fsm.Result) {
	for i := range results {
		report := results[i].DigestReport
		if report == nil || report.Scheme != fsm.DigestScheme {
			continue
		}
		own, isKnown := m.digests.at(report.Index)
		if isKnown && own != report.Sum {
			m.fatal(NewExclusion(Diverged, "state digest at entry %d is %016x, but a majority of the voters has %016x: "+
				"memory or disk is corrupt; replace the node under a new id", report.Index, own, report.Sum))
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
