package fsm

import (
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/cow"
	"github.com/kvonce/kvonce/registry"
)

// maxStep is the maximum amount by which one entry advances cluster time, in milliseconds.
const maxStep = 2 * second

// State is the state machine. Create it with [New] and change it with [State.Apply]. It is not safe
// for concurrent use, even for reads, but any number of goroutines may read a [State.Copy].
type State struct {
	replicated

	// Neither snapshots nor the digest include the remaining fields.

	// scratch is the working memory of the command that is being evaluated.
	scratch scratch
	// entryWall is the wall time of the entry that is being applied or was applied last. Each entry
	// sets it before any command reads it.
	entryWall uint64
	// expired counts the records that this process has removed, by kind; see [State.Expired].
	expired [kindAccess + 1]uint64
}

// replicated is the part of a [State] that is equal on all nodes after the same entry. A snapshot
// stores each field, and the digest covers each except the log position.
type replicated struct {
	// The log position and the clocks. Times are in milliseconds.
	index, term uint64  // position of the last applied entry
	time        uint64  // cluster time; never decreases
	wall        uint64  // highest leader wall time; only ResetClockMark lowers it
	anchors     anchors // wall times of cluster times; see WallAt

	// The cluster's identity and history. Copies of the state share the two slices, so their
	// elements never change, and an append must reallocate.
	initialized  bool // genesis has been applied
	jumpPending  bool // see JumpPending; implies initialized
	clusterName  string
	clusterID    ID
	predecessors []Predecessor // predecessor clusters, oldest first
	levelChanges []LevelChange // feature level history, in strictly increasing order of level

	// The data that commands read and change.
	settings  Settings
	access    accessState
	nodes     cow.Table[string, *Node]
	keys      keyspace
	locksFrom uint64 // cluster time before which no lock is granted; 0 unless restored
	clients   *registry.Registry
	inbox     *inbox.Inbox
}

// New returns the empty state that a cluster starts from.
func New() *State {
	return &State{replicated: replicated{
		settings: preGenesisSettings(),
		access:   newAccessState(&access.Rules{}),
		nodes:    cow.NewTable[string, *Node](kindNode, func(a, b string) bool { return a < b }),
		keys:     newKeyspace(),
		clients:  registry.New(),
		inbox:    inbox.New(),
	}}
}

// Copy returns an independent copy of the state in O(1). Copying counts as a write to s, so only
// the goroutine that owns s may call it.
func (s *State) Copy() *State {
	copied := *s
	copied.scratch = scratch{}
	copied.nodes = s.nodes.Copy()
	copied.keys = s.keys.copy()
	copied.clients = s.clients.Copy()
	copied.inbox = s.inbox.Copy()
	return &copied
}

// Index returns the index of the last entry that was applied.
func (s *State) Index() uint64 { return s.index }

// Term returns the term of the last entry that was applied.
func (s *State) Term() uint64 { return s.term }

// Time returns cluster time in milliseconds.
func (s *State) Time() uint64 { return s.time }

// Wall returns the clock mark: the highest wall time of any leader so far, in Unix milliseconds.
// Only [ResetClockMark] lowers it.
func (s *State) Wall() uint64 { return s.wall }

// Initialized reports whether genesis has been applied. Until then, other commands fail with
// NotReady.
func (s *State) Initialized() bool { return s.initialized }

// ClusterName returns the name that the cluster was initialized with.
func (s *State) ClusterName() string { return s.clusterName }

// ClusterID returns the cluster's ID.
func (s *State) ClusterID() ID { return s.clusterID }

// Settings returns the settings.
func (s *State) Settings() Settings { return s.settings }

// Revision returns the key space revision, which increases with every change.
func (s *State) Revision() uint64 { return s.keys.revision }

// Keys returns the number of stored keys, including expired keys that await removal.
func (s *State) Keys() int { return s.keys.keys.Len() }

// KeySpaceBytes returns the size that counts against the key_space_bytes quota.
func (s *State) KeySpaceBytes() uint64 { return s.keys.keys.Size() }

// Registry returns the client registry. The caller must not modify it.
func (s *State) Registry() *registry.Registry { return s.clients }

// Inbox returns the message inbox. The caller must not modify it.
func (s *State) Inbox() *inbox.Inbox { return s.inbox }

// Node returns the record of the node with the given ID, and reports whether it exists.
func (s *State) Node(id string) (*Node, bool) { return s.nodes.Get(id) }

// EachNode calls f for each node record in ID order, until f returns false.
func (s *State) EachNode(f func(*Node) bool) { s.nodes.Scan(f) }

// Read returns a key and reports whether it exists and has not expired.
func (s *State) Read(key []byte) (KeyValue, bool) {
	r := s.keys.get(string(key), s.time)
	if !r.exists() {
		return KeyValue{}, false
	}
	return r.keyValueForRead(s.time), true
}

// ValueSize returns the length of a key's value without copying it, or 0 if the key does not exist.
func (s *State) ValueSize(key []byte) int { return len(s.keys.get(string(key), s.time).value) }

// ReadRange returns a page of the keys in [start, end). An empty end means unbounded, and limit 0
// means a full page.
func (s *State) ReadRange(start, end []byte, limit uint64, keysOnly bool) (page []KeyValue, more bool) {
	return s.page(s.keys.ascending(string(start), string(end)), limit, keysOnly, record.keyValueForRead)
}

// ReadReverse is like [State.ReadRange], but returns the last keys of the range, in descending
// order.
func (s *State) ReadReverse(start, end []byte, limit uint64, keysOnly bool) (page []KeyValue, more bool) {
	return s.page(s.keys.descending(string(start), string(end)), limit, keysOnly, record.keyValueForRead)
}

// CountRange returns the number of unexpired keys in [start, end), without visiting each of them. An
// empty end means unbounded.
func (s *State) CountRange(start, end []byte) uint64 {
	return uint64(s.keys.keys.Count(string(start), string(end), s.time))
}

// Expirable reports whether the state holds anything that can expire. If it does, cluster time must
// keep advancing.
func (s *State) Expirable() bool {
	_, due := s.nextDue()
	return due || s.inbox.TailLen() > 0 || s.clients.Excess(s.settings.limits()) || s.time < s.locksFrom
}

// Overdue reports whether some expired items have not been removed yet because the last entry
// reached the removals_per_entry limit.
func (s *State) Overdue() bool {
	next, found := s.nextDue()
	pastDeadline := found && next.Deadline <= s.time
	return pastDeadline || s.clients.Excess(s.settings.limits())
}

// Digest returns the sum of the hashes of all replicated state except the log position.
func (s *State) Digest() uint64 {
	return s.locksDigest() + s.clients.Digest() + s.inbox.Digest() + s.keys.keys.Sum() + s.nodes.Sum() + s.access.sum +
		s.anchors.sum + cow.Hash(kindHead, s.appendHead(nil))
}

// appendHead appends the state that is not stored in a table: clocks, counters, genesis data,
// settings, feature level history and predecessor clusters.
func (s *State) appendHead(b []byte) []byte {
	for _, n := range [...]uint64{s.time, s.wall, s.keys.revision, s.clients.LastID()} {
		b = canon.AppendUint(b, n)
	}
	b = s.appendPhase(b)
	genesis := Genesis{s.clusterName, s.clusterID, s.settings}
	b = genesis.append(b)
	b = appendLevelChanges(b, s.levelChanges)
	return appendPredecessors(b, s.predecessors)
}
