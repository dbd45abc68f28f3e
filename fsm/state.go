package fsm

import (
	"github.com/kvonce/kvonce/inbox"
	"github.com/kvonce/kvonce/internal/access"
	"github.com/kvonce/kvonce/internal/canon"
	"github.com/kvonce/kvonce/internal/cow"
	"github.com/kvonce/kvonce/registry"
)

// maxStep is the most by which one entry moves cluster time, in milliseconds.
const maxStep = 2 * second

// State is the replicated state. Use New. A State is changed by Apply alone. The original belongs to one goroutine, for reading
// too; what Copy returns may be read by any number of them meanwhile.
type State struct {
	index, term uint64 // of the last entry applied
	time, wall  uint64 // milliseconds: cluster time, highest wall time of a leader
	entryWall   uint64 // wall time of the entry that is being applied
	born        bool   // the genesis was applied
	jumpPending bool   // see JumpPending
	clusterName string
	incarnation Incarnation
	settings    Settings
	replaced    []Replaced // clusters whose place this one took, oldest first
	rises       []Rise     // of the feature level, oldest first
	oldSettings *Settings  // while a command that changes them is evaluated
	rights      rights
	oldRights   *rights // likewise
	nodes       *cow.Table[string, *Node]
	keys        keyspace
	clients     *registry.Registry
	inbox       *inbox.Inbox
	call        inbox.Call     // of the command that is being evaluated
	message     inbox.Decision // on that call
	reader      canon.Reader   // of that command
	scratch     []byte         // for answers

	expired [kindAccess + 1]uint64 // by kind, see Expired
}

// New returns the empty state that a cluster starts from.
func New() *State {
	return &State{
		rights:  rightsOf(&access.Rules{}),
		nodes:   cow.NewTable[string, *Node](kindNode, func(a, b string) bool { return a < b }),
		keys:    newKeyspace(),
		clients: registry.New(),
		inbox:   inbox.New(),
	}
}

// Copy returns an equal state in O(1). Either can be changed without the other seeing it. To copy counts as a change
// of s: only its owner may.
func (s *State) Copy() *State {
	c := *s
	c.scratch = nil
	c.nodes, c.keys, c.clients, c.inbox = s.nodes.Copy(), s.keys.copy(), s.clients.Copy(), s.inbox.Copy()
	return &c
}

// Index and Term are those of the last entry that was applied.
func (s *State) Index() uint64 { return s.index }

// Term returns the term of the last entry that was applied.
func (s *State) Term() uint64 { return s.term }

// Time returns cluster time in milliseconds.
func (s *State) Time() uint64 { return s.time }

// Wall returns the highest wall time of a leader, in milliseconds since 1970; for display.
func (s *State) Wall() uint64 { return s.wall }

// Born tells whether the cluster has its genesis; before it every other command is refused as NotReady.
func (s *State) Born() bool { return s.born }

// ClusterName returns the name given at genesis.
func (s *State) ClusterName() string { return s.clusterName }

// Incarnation returns the id of the cluster.
func (s *State) Incarnation() Incarnation { return s.incarnation }

// Settings returns the settings.
func (s *State) Settings() Settings { return s.settings }

// Revision returns the number of changes to the key space.
func (s *State) Revision() uint64 { return s.keys.revision }

// Keys returns how many keys are stored, those that have expired but aren't removed yet included.
func (s *State) Keys() int { return s.keys.keys.Len() }

// KeySpaceBytes returns the size of the key space as it counts against its limit.
func (s *State) KeySpaceBytes() uint64 { return s.keys.keys.Size() }

// Registry returns the client registry, for reading.
func (s *State) Registry() *registry.Registry { return s.clients }

// Inbox returns what is known of messages, for reading.
func (s *State) Inbox() *inbox.Inbox { return s.inbox }

// Node returns the record of a node.
func (s *State) Node(id string) (*Node, bool) { return s.nodes.Get(id) }

// EachNode calls f for the node records in order of their ids until f returns false.
func (s *State) EachNode(f func(*Node) bool) { s.nodes.Scan(f) }

// Read returns the key that a reader sees, if any.
func (s *State) Read(key []byte) (KeyValue, bool) {
	r := s.keys.get(string(key), s.time)
	if !r.exists() {
		return KeyValue{}, false
	}
	return r.keyValue(s.time), true
}

// ReadRange returns a page of the keys in [start, end); an empty end is no end, limit 0 a full page.
func (s *State) ReadRange(start, end []byte, limit uint64, keysOnly bool) (page []KeyValue, more bool) {
	return s.page(start, end, limit, keysOnly)
}

// Expirable tells whether anything in the state can expire, so that time must go on.
func (s *State) Expirable() bool {
	_, due := s.nextDue()
	return due || s.clients.Excess(s.settings.limits())
}

// Overdue tells whether the last entry has left something that is due: it removes no more than the settings allow.
func (s *State) Overdue() bool {
	next, due := s.nextDue()
	return due && next.Deadline <= s.time || s.clients.Excess(s.settings.limits())
}

// Digest returns the sum of the hashes of everything in the state but the log position.
func (s *State) Digest() uint64 {
	return s.clients.Digest() + s.inbox.Digest() + s.keys.keys.Sum() + s.nodes.Sum() + s.rights.sum + cow.Hash(kindHead, s.appendHead(nil))
}

// appendHead appends what isn't in a table: clock, counters, genesis, settings, feature level and the clusters before.
func (s *State) appendHead(b []byte) []byte {
	for _, n := range [...]uint64{s.time, s.wall, s.keys.revision, s.clients.LastID()} {
		b = canon.AppendUint(b, n)
	}
	b = s.appendPhase(b)
	g := Genesis{s.clusterName, s.incarnation, s.settings}
	return appendReplaced(appendRises(g.append(b), s.rises), s.replaced)
}
