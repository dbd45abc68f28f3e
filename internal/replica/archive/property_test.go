package archive

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// Nodes archive, clean up, lose power, transfer, restore and recover at random. Their responses,
// digests and backups must always match those of a state that keeps everything in memory.
func TestArchivingMatchesInMemoryState(t *testing.T) {
	t.Parallel()
	seen := map[string]int{}
	unseen := []string{"archived duplicate", "buffered duplicate", "lost buffer", "late batch", "cleanup",
		"broken transfer", "install", "recover", "restore",
		"archive generation sealed", "archive generation rewritten", "archive generation dropped",
		"archive generations merged", "archive generation received", "unsealed",
		"tail duplicate", "tail drained", "tail rejected", "tail in snapshot", "tail in copy", "retention changed with tail",
		"two buffers", "several archived records expired"}
	const seeds = 128
	least := uint64(slow.Size(12, 32)) // after this many seeds, the test stops once every event has occurred
	if !slow.Enabled(t) || slow.Brief() {
		least, unseen = 2, nil
	}
	for seed := uint64(0); seed < seeds && !t.Failed() && (seed < least || len(unseen) > 0); seed++ {
		t.Run("", func(t *testing.T) {
			t.Logf("seed %d", seed)
			newSimulation(t, seed, seen).run()
		})
		unseen = slices.DeleteFunc(unseen, func(event string) bool { return seen[event] > 0 })
	}
	require.Empty(t, unseen, "the simulations never led to these events")
}

var (
	consumers = []string{"a", "bb", "c"} // these names sort in a different order than their row keys
	messages  = []string{"1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14"}
)

// step is a log entry together with its results and the resulting in-memory reference state.
type step struct {
	entry   []byte
	results []fsm.Result
	state   *fsm.State
}

type simulation struct {
	t      *testing.T
	random *rand.Rand
	seen   map[string]int
	log    []step // by index
	nodes  []*simulatedNode
}

type simulatedNode struct {
	fs        *memFS
	dir       string
	store     *pebbleStore
	state     *fsm.State
	snapshots [][]byte   // the two newest snapshots
	pinned    *fsm.State // state held by a simulated backup
	// A batch is first captured, then written, and then marked as archived in parts.
	batch   []*inbox.Record
	from    uint64
	written bool
}

func newSimulation(t *testing.T, seed uint64, seen map[string]int) *simulation {
	s := &simulation{t: t, random: rand.New(rand.NewPCG(seed, 1)), seen: seen, log: []step{{state: fsm.New()}}}
	s.append(genesis(fsm.Change{Setting: fsm.RemovalsPerEntry, Value: 1 + s.random.Uint64N(pick[uint64](s.random, 5, 30))},
		fsm.Change{Setting: fsm.InboxRecords, Value: 30}, fsm.Change{Setting: fsm.InboxRetention, Value: 1000}))
	for range 3 {
		s.nodes = append(s.nodes, s.newNode())
	}
	t.Cleanup(func() {
		for _, n := range s.nodes {
			require.NoError(t, n.store.Close())
		}
	})
	return s
}

func (s *simulation) newNode() *simulatedNode {
	n := &simulatedNode{fs: newFS(s.t), dir: parent, state: fsm.New()}
	s.open(n)
	return n
}

func (s *simulation) open(n *simulatedNode) {
	var err error
	n.store, err = openStore(n.dir, Options{FS: n.fs, ChunkBytes: 1 + s.random.IntN(pick(s.random, 300, 3000)),
		BatchRecords: 1 + s.random.Uint64N(3), Log: countEvents(s.seen)})
	require.NoError(s.t, err)
	n.state.UseArchive(n.store)
	require.NoError(s.t, n.store.Check(stateOf(n.state)))
}

func (s *simulation) append(e *fsm.Entry) {
	next := step{entry: e.Encode(nil), state: s.log[len(s.log)-1].state.Copy()}
	var err error
	next.results, err = next.state.Apply(uint64(len(s.log)), 1, next.entry)
	require.NoError(s.t, err)
	s.log = append(s.log, next)
}

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

func (s *simulation) randomEntry() *fsm.Entry {
	last := s.log[len(s.log)-1].state
	e := &fsm.Entry{Time: last.Time() + pick[uint64](s.random, 0, 0, 10, 10, 20, 60)}
	if s.random.IntN(25) == 0 { // records and results with different deadlines become due at once
		e.Time += 300
	}
	if s.random.IntN(4) == 0 { // a jump of the wall clock advances cluster time too
		e.Wall = last.Wall() + 10_000
	}
	if s.random.IntN(10) == 0 {
		e.NewLevel = pick[uint64](s.random, 3, 3, 4, fsm.FeatureLevel) // the order of expiry depends on the level
	}
	for range s.random.IntN(5) {
		e.Items = append(e.Items, item(s.randomCall(last.Inbox(), pick(s.random, consumers...))))
	}
	if s.random.IntN(6) == 0 { // these records will expire together
		consumer := pick(s.random, consumers...)
		for range 6 {
			e.Items = append(e.Items, item(s.randomCall(last.Inbox(), consumer)))
		}
	}
	return e
}

func (s *simulation) randomCall(box *inbox.Inbox, consumer string) inbox.Call {
	r := s.random
	c := inbox.Call{Kind: inbox.Process, Key: keyOf(consumer, pick(r, messages...))}
	result := bytes.Repeat([]byte("r"), pick(r, 0, 1, 5, 5, 3000, 20_000))
	switch known, _ := box.Get(c.Key); {
	case r.IntN(12) == 0:
		retention := max(1, 10*r.Uint64N(pick[uint64](r, 5, 50)))
		c.Kind, c.Message, c.Declared = inbox.SetConsumer, "", r.IntN(6) > 0
		if c.Declared {
			c.Periods = inbox.RetentionPeriods{Retention: retention, ResultRetention: pick(r, retention, 1+r.Uint64N(retention), max(1, r.Uint64N(retention)/10*10))}
		}
	case known != nil && known.State == inbox.InProgress && r.IntN(2) == 0:
		c.Kind, c.Fence, c.Result = inbox.Complete, known.Fence, result
	case known != nil && known.State == inbox.InProgress:
		c.Kind, c.Fence, c.GiveUp = inbox.Abandon, known.Fence, r.IntN(2) == 0
	case known != nil && known.State == inbox.Uncertain: // resolving the message completes it without a result
		c.Kind, c.Verdict = inbox.Resolve, inbox.WasApplied
	case known != nil && known.State == inbox.Dead:
		c.Kind = pick(r, inbox.Retry, inbox.Discard)
	case r.IntN(4) == 0:
		c.Kind, c.Owner, c.Lease, c.External = inbox.Begin, [16]byte{1}, 30, r.IntN(2) == 0
	case r.IntN(4) == 0:
		c.Entity, c.Sequence = "e", r.Uint64N(5)
	default:
		c.Result, c.Fingerprint = result, pick(r, "", "", "", "", "", "other")
	}
	return c
}

func (s *simulation) run() {
	actions := []func(*simulatedNode){s.apply, s.apply, s.apply, s.apply, s.apply, s.apply,
		s.archive, s.archive, s.archive, s.archive, s.archive, s.archive, s.archive, s.archive, s.snapshot, s.snapshot,
		s.compact, s.compact, s.compact, s.pin, s.clean, s.clean, s.powerCut, s.transfer, s.transfer, s.replaceCluster,
		s.startTail, s.startTail, s.startTail, s.stallFlush, s.flush, s.applyToCopy, s.replaceNode}
	for range 360 {
		i := s.random.IntN(len(s.nodes))
		pick(s.random, actions...)(s.nodes[i])
		s.compare(s.nodes[i].state)
	}
	for _, n := range s.nodes {
		s.compareAll(n)
	}
}

func (s *simulation) apply(n *simulatedNode) {
	for range 1 + s.random.IntN(6) {
		index := n.state.Index() + 1
		if index == uint64(len(s.log)) {
			s.append(s.randomEntry())
		}
		want, before := s.log[index], n.state.Copy()
		results, err := n.state.Apply(index, 1, want.entry)
		require.NoError(s.t, err)
		for i := range results {
			require.Equal(s.t, want.results[i].Decision, results[i].Decision, "entry %d", index)
			if a, _ := results[i].Response(); a != nil && a.Inbox != nil && a.Inbox.Status == inbox.Duplicate {
				s.noteDuplicate(n, a.Inbox.Since)
			}
		}
		require.Equal(s.t, want.state.Digest(), n.state.Digest(), "entry %d", index)
		require.Equal(s.t, expiredBetween(s.log[index-1].state, want.state), expiredBetween(before, n.state))
		s.noteChanges(before.Inbox(), n.state.Inbox())
		if before.Inbox().TailLen() > 0 {
			s.compare(before) // the copy shares the tail
		}
	}
}

func expiredBetween(before, after *fsm.State) []fsm.Expiry {
	counts := after.Expired()
	for i, e := range before.Expired() {
		counts[i].Count -= e.Count
	}
	return counts
}

func (s *simulation) note(event string, occurred bool) {
	if occurred {
		s.seen[event]++
	}
}

func (s *simulation) noteDuplicate(n *simulatedNode, since uint64) {
	archived := since < n.state.Inbox().Extent().Bound()
	s.note("archived duplicate", archived)
	s.note("buffered duplicate", archived && n.store.bufferBelow(since+1) != nil)
	s.note("tail duplicate", !archived && n.state.Inbox().TailLen() > 0)
}

func (s *simulation) noteChanges(before, after *inbox.Inbox) {
	s.note("several archived records expired", before.Extent().Len() > after.Extent().Len()+uint64(len(consumers)))
	before.Consumers(inbox.ConsumerKey{}, func(old *inbox.Consumer) bool {
		c, ok := after.Consumer(old.ConsumerKey)
		s.note("retention changed with tail", ok && c.RetentionPeriods != old.RetentionPeriods && after.TailLen() > 0)
		return true
	})
}

// applyToCopy checks that a copy of the state can go its own way.
func (s *simulation) applyToCopy(n *simulatedNode) {
	s.note("tail in copy", n.state.Inbox().TailLen() > 0)
	got, want := n.state.Copy(), s.log[n.state.Index()].state.Copy()
	for _, ms := range []uint64{0, 500} {
		e := s.randomEntry()
		e.Time = want.Time() + ms
		for _, state := range []*fsm.State{got, want} {
			_, err := state.Apply(state.Index()+1, 1, e.Encode(nil))
			require.NoError(s.t, err)
		}
		require.Equal(s.t, want.Inbox().FinishedBytesAt(want.Time()), got.Inbox().FinishedBytesAt(got.Time()))
		require.True(s.t, bytes.Equal(backupOf(s.t, want), backupOf(s.t, got)), "backups differ")
	}
}

func (s *simulation) startTail(n *simulatedNode) {
	for s.archive(n); len(n.batch) > 0; {
		s.archive(n)
	}
	if s.random.IntN(2) == 0 {
		s.apply(n)
	}
	n.state.StartTail(func(from uint64, batch []*inbox.Record) bool {
		ok := n.store.Append(n.state.ClusterID(), from, batch)
		s.note("tail drained", ok)
		s.note("tail rejected", !ok)
		s.note("two buffers", len(n.store.allBuffers()) == 2)
		return ok
	})
}

// stallFlush begins a flush, which makes no progress until another action needs it.
func (s *simulation) stallFlush(n *simulatedNode) {
	if len(n.store.allBuffers()) > 0 {
		n.store.freezeOldest()
		s.apply(n)
	}
}

func (s *simulation) flush(n *simulatedNode) {
	require.NoError(s.t, n.store.FlushIfFull(1+s.random.Uint64N(20)))
}

func (s *simulation) archive(n *simulatedNode) {
	switch {
	case len(n.batch) == 0:
		n.batch, _ = inbox.SplitBatch(n.state.Copy().Archivable(), 1+s.random.Uint64N(20), BatchBytes)
		n.from, n.written = n.state.Inbox().Extent().Bound(), false
	case !n.written:
		require.NoError(s.t, n.store.Buffer(n.state.ClusterID(), n.from, n.batch, 1+s.random.Uint64N(60)))
		n.written = true
	default:
		var slice []*inbox.Record
		slice, n.batch = inbox.SplitBatch(n.batch, 1+s.random.Uint64N(20), BatchBytes)
		n.state.MarkArchived(slice)
	}
}

func (s *simulation) snapshot(n *simulatedNode) {
	s.note("tail in snapshot", n.state.Inbox().TailLen() > 0)
	var b bytes.Buffer
	require.NoError(s.t, n.store.Flush(n.state.Inbox().Extent()))
	require.NoError(s.t, n.state.WriteLocalSnapshot(&b))
	n.snapshots = append(n.snapshots[max(0, len(n.snapshots)-1):], b.Bytes())
}

func (s *simulation) load(n *simulatedNode, snapshot []byte) *fsm.State {
	state, err := fsm.ReadLocalSnapshot(bytes.NewReader(snapshot))
	require.NoError(s.t, err)
	state.UseArchive(n.store)
	return state
}

func (s *simulation) pin(n *simulatedNode) {
	if n.pinned == nil {
		n.pinned = n.state.Copy()
		return
	}
	s.compareBackup(n.pinned)
	n.pinned = nil
}

func (s *simulation) clean(n *simulatedNode) {
	if len(n.snapshots) == 0 {
		return
	}
	oldest := s.load(n, n.snapshots[0])
	if n.pinned != nil && n.pinned.Index() < oldest.Index() {
		oldest = n.pinned
	}
	before, _ := stored(s.t, n.store, rowTag)
	require.NoError(s.t, n.store.Clean(context.Background(), stateOf(oldest)))
	if after, _ := stored(s.t, n.store, rowTag); after < before {
		s.seen["cleanup"]++
	}
	s.compareAll(n)
}

func (s *simulation) allowGenerations(store *pebbleStore, state *fsm.State) {
	if state.Level() >= fsm.GenerationsLevel {
		store.UseGenerations(Size{Records: s.random.Uint64N(20 * quotaShare), Bytes: 1 << 30})
	}
}

// compact also forces the steps that only many generations or a full disk would cause.
func (s *simulation) compact(n *simulatedNode) {
	s.allowGenerations(n.store, n.state)
	switch list := sealed(n.store); {
	case len(list) > 1 && s.random.IntN(4) == 0:
		require.NoError(s.t, n.store.compactor.rebuild(s.t.Context(), "archive generations merged", list[0], pick(s.random, list[1:]...)))
	case len(list) > 0 && s.random.IntN(8) == 0:
		require.NoError(s.t, n.store.compactor.unseal(s.t.Context(), pick(s.random, list...)))
		s.seen["unsealed"]++
	default:
		require.NoError(s.t, n.store.Compact(s.t.Context()))
	}
	s.compareAll(n)
}

func (s *simulation) powerCut(n *simulatedNode) {
	if n.store.Buffered(n.state.Inbox().Extent()).Records > 0 {
		s.seen["lost buffer"]++
	}
	survived := n.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: s.random.IntN(100),
		RNG: rand.New(rand.NewPCG(s.random.Uint64(), 1))})
	require.NoError(s.t, n.store.Close())
	n.fs, n.state, n.batch, n.pinned = survived, fsm.New(), nil, nil
	// Simulate a corrupt newest snapshot, whose entries are still in the log.
	if len(n.snapshots) == 2 && s.random.IntN(4) == 0 {
		n.snapshots = n.snapshots[:1]
	}
	if len(n.snapshots) > 0 {
		n.state = s.load(n, n.snapshots[len(n.snapshots)-1])
	}
	s.open(n)
}

func (s *simulation) transfer(n *simulatedNode) { s.transferFrom(pick(s.random, s.nodes...), n) }

func (s *simulation) transferFrom(leader, n *simulatedNode) {
	if leader == n || len(leader.snapshots) == 0 {
		return
	}
	content := leader.snapshots[len(leader.snapshots)-1]
	snapshot, calls := stateOf(s.load(leader, content)), s.random.IntN(pick(s.random, 12, 200))
	if snapshot.Index == 0 {
		return
	}
	broken := errors.New("connection lost")
	err := leader.store.Send(snapshot, func(request []byte, _ int) ([]byte, error) {
		response, _, err := n.store.Receive(stateOf(n.state), request)
		require.NoError(s.t, err)
		if calls--; calls < 0 {
			s.seen["broken transfer"]++
			return nil, broken
		}
		return response, nil
	})
	if snapshot.Index <= n.state.Index() {
		return
	}
	covered := n.store.Covers(stateOf(n.state), snapshot)
	require.True(s.t, covered || errors.Is(err, broken), "%v", err)
	if covered && s.random.IntN(3) > 0 {
		if len(n.batch) > 0 && !n.written { // the archiver notices the new state only when it marks a batch
			s.archive(n)
			s.seen["late batch"]++
		}
		n.state, n.batch = s.load(n, content), nil
		n.snapshots = append(n.snapshots[max(0, len(n.snapshots)-1):], content)
		s.seen["install"]++
		s.compareAll(n)
	}
}

// replaceNode lets an empty node catch up from one that has sealed generations.
func (s *simulation) replaceNode(n *simulatedNode) {
	i := slices.IndexFunc(s.nodes, func(o *simulatedNode) bool { return o != n && len(sealed(o.store)) > 0 })
	if i < 0 || s.nodes[i].state.Index() == 0 {
		return
	}
	s.allowGenerations(s.nodes[i].store, s.nodes[i].state)
	s.snapshot(s.nodes[i])
	require.NoError(s.t, n.store.Close())
	for *n = *s.newNode(); n.state.Index() == 0; {
		s.transferFrom(s.nodes[i], n)
	}
}

// replaceCluster starts a new cluster from one node's state, by either recovery or restore.
func (s *simulation) replaceCluster(n *simulatedNode) {
	if !n.state.Initialized() || s.random.IntN(6) > 0 {
		return
	}
	first, id := &simulatedNode{fs: n.fs, dir: n.dir + "+"}, fsm.ID{2, byte(len(n.dir))}
	require.NoError(s.t, n.fs.MkdirAll(first.dir, 0o700))
	syncDir(s.t, n.fs, "")
	if s.random.IntN(2) == 0 {
		s.recoverFrom(n, first, id)
	} else {
		s.restoreFrom(n, first, id)
	}
	s.log = s.log[:n.state.Index()+1]
	s.log[n.state.Index()].state.Restore("test", id)
	for i, old := range s.nodes {
		require.NoError(s.t, old.store.Close())
		s.nodes[i] = first
	}
	s.open(first)
	s.snapshot(first)
	for i := range s.nodes[1:] { // the new log lacks older entries, so the other nodes need a snapshot
		s.nodes[i+1] = s.newNode()
		for s.nodes[i+1].state.Index() == 0 {
			s.transfer(s.nodes[i+1])
		}
	}
}

func (s *simulation) recoverFrom(n, first *simulatedNode, id fsm.ID) {
	first.state = n.state.Copy()
	first.state.Restore("test", id)
	require.NoError(s.t, n.store.CloneFor(first.dir, [16]byte{}, stateOf(first.state)))
	s.seen["recover"]++
}

func (s *simulation) restoreFrom(n, first *simulatedNode, id fsm.ID) {
	store, err := openStore(first.dir, Options{FS: n.fs, BatchRecords: 4})
	require.NoError(s.t, err)
	s.allowGenerations(store, n.state)
	importer := NewImporter(store)
	first.state, err = fsm.ImportSnapshot(bytes.NewReader(backupOf(s.t, n.state)), importer.Add)
	require.NoError(s.t, err)
	first.state.Restore("test", id)
	require.NoError(s.t, errors.Join(importer.Finish(stateOf(first.state)), store.Close()))
	s.seen["restore"]++
}

func (s *simulation) compare(state *fsm.State) {
	want := s.log[state.Index()].state
	require.Equal(s.t, want.Digest(), state.Digest())
	require.Equal(s.t, want.Inbox().Stats(), state.Inbox().Stats())
	require.Equal(s.t, want.Inbox().MemoryBytes(), state.Inbox().MemoryBytes())
	require.Equal(s.t, want.Overdue(), state.Overdue())
	require.Equal(s.t, want.Expirable(), state.Expirable())
	require.Equal(s.t, want.Inbox().FinishedBytesAt(want.Time()), state.Inbox().FinishedBytesAt(state.Time()))
	for _, consumer := range consumers {
		key := keyOf(consumer, pick(s.random, messages...))
		wanted, _ := want.Inbox().Get(key)
		found, _ := state.Inbox().Get(key)
		require.Equal(s.t, wanted, found)
		require.Equal(s.t, want.Inbox().ConsumerUsage(key.ConsumerKey).Bytes, state.Inbox().ConsumerUsage(key.ConsumerKey).Bytes)
		require.Equal(s.t, list(want, key.ConsumerKey, wanted), list(state, key.ConsumerKey, wanted))
	}
}

func list(s *fsm.State, consumer inbox.ConsumerKey, after *inbox.Record) (places []inbox.Place) {
	var from inbox.Place
	if after != nil {
		from = after.Place()
	}
	s.Inbox().List(consumer, inbox.Completed, from, func(r *inbox.Record) bool {
		places = append(places, r.Place())
		return len(places) < 5
	})
	return places
}

func (s *simulation) compareBackup(state *fsm.State) {
	require.True(s.t, bytes.Equal(backupOf(s.t, s.log[state.Index()].state), backupOf(s.t, state)), "backups differ")
}

// compareAll checks every state that the node could still read or restart from.
func (s *simulation) compareAll(n *simulatedNode) {
	states := []*fsm.State{n.state}
	for _, snapshot := range n.snapshots {
		states = append(states, s.load(n, snapshot))
	}
	for _, state := range states {
		s.compareBackup(state)
		require.NoError(s.t, n.store.Scrub(state.Inbox().Extent(), noPause))
	}
}
