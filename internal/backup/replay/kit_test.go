package replay

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore/storetest"
	"github.com/kvonce/kvonce/internal/replica/archive"
)

var clusterID = fsm.ID{0xc1}

// at returns the time of the entry with the given index, unless a test changes the clock.
func at(seconds uint64) time.Time { return time.Unix(1_800_000_000+int64(seconds), 0).UTC() }

// world is a cluster's log with the state after each entry, and the store that it is shipped to.
type world struct {
	t          *testing.T
	store      *storetest.Memory
	recipients []age.Recipient
	keys       history.Keys
	lenient    bool
	messages   bytes.Buffer

	log    []raft.Log   // by index
	states []*fsm.State // by index
	skew   time.Duration
}

// newWorld returns a cluster whose entry 1 is its genesis, followed by puts up to the given index.
func newWorld(t *testing.T, last uint64) *world {
	w := &world{t: t, store: storetest.NewMemory(), log: []raft.Log{{}}, states: []*fsm.State{fsm.New()}}
	settings := fsm.DefaultSettings()
	settings[fsm.InboxRetention] = 20_000
	w.add(fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemGenesis, Genesis: fsm.Genesis{ClusterName: "shop", ClusterID: clusterID, Settings: settings}}}})
	w.putUpTo(last)
	return w
}

func (w *world) last() uint64 { return uint64(len(w.log) - 1) }

func (w *world) add(e fsm.Entry) {
	index := w.last() + 1
	e.Time, e.Wall = index*1000, uint64(at(index).Add(w.skew).UnixMilli())
	l, s := raft.Log{Index: index, Term: 1, Type: raft.LogCommand, Data: e.Encode(nil)}, w.states[index-1].Copy()
	_, err := s.Apply(index, l.Term, l.Data)
	require.NoError(w.t, err)
	w.log, w.states = append(w.log, l), append(w.states, s)
}

func (w *world) noop() {
	w.log, w.states = append(w.log, raft.Log{Index: w.last() + 1, Term: 1, Type: raft.LogNoop}), append(w.states, w.states[w.last()])
}

func (w *world) run(commands ...fsm.Command) {
	var e fsm.Entry
	for _, c := range commands {
		e.Items = append(e.Items, fsm.Item{Kind: fsm.ItemUnregistered, Command: c.Encode()})
	}
	w.add(e)
}

func (w *world) putUpTo(last uint64) {
	for w.last() < last {
		w.run(put(fmt.Sprint(w.last())))
	}
}

func (w *world) digestReport(index, sum uint64) {
	w.add(fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemDigestReport, DigestReport: fsm.DigestReport{Index: index, Sum: sum, Scheme: fsm.DigestScheme}}}})
}

func put(key string) fsm.Command {
	return fsm.Command{Kind: fsm.Put, Op: fsm.Op{Kind: fsm.Put, Key: []byte(key), Value: []byte("value")}}
}

// process finishes a message, and counts it unless it is a duplicate.
func process(message int) fsm.Command {
	call := inbox.Call{Kind: inbox.Process, Key: messageKey(message), Result: []byte("result")}
	return fsm.Command{Kind: fsm.Kind(inbox.Process), Inbox: &call, Txn: fsm.Txn{Then: []fsm.Op{{Kind: fsm.Increment, Key: []byte("count"), Delta: 1}}}}
}

func messageKey(message int) inbox.Key {
	return inbox.Key{ConsumerKey: inbox.ConsumerKey{Name: "payments"}, Message: fmt.Sprint("m", message)}
}

func (w *world) history() *history.History { return history.New(w.store, clusterID, w.recipients) }

// ship stores one segment up to each of the given indexes, and returns the name of the last.
func (w *world) ship(first uint64, lasts ...uint64) (name string) {
	for _, last := range lasts {
		s := w.states[last]
		name, first = w.shipAs(first, last, &history.Checkpoint{Revision: s.Revision(), Digest: s.Digest()}), last+1
	}
	return name
}

func (w *world) shipAs(first, last uint64, end *history.Checkpoint) string {
	s, err := w.history().PutSegment(w.t.Context(), w.log[first:last+1], end)
	require.NoError(w.t, err)
	return s.Name
}

// shipWrongDigest stores a segment as a node with corrupt memory would.
func (w *world) shipWrongDigest(first, last uint64) string {
	return w.shipAs(first, last, &history.Checkpoint{Revision: w.states[last].Revision(), Digest: 1})
}

func (w *world) base(index uint64) string { return w.baseOf(w.states[index]) }

func (w *world) baseOf(s *fsm.State) string {
	var file bytes.Buffer
	require.NoError(w.t, backup.Write(&file, s, "n1", "test", at(s.Index())))
	b, err := w.history().PutBase(w.t.Context(), s, at(s.Index()), &file)
	require.NoError(w.t, err)
	return b.Name
}

// divergedAt returns a valid state at an index that the log does not lead to.
func (w *world) divergedAt(index uint64) *fsm.State {
	other := newWorld(w.t, index-1)
	other.run(put("diverged"))
	return other.states[index]
}

// corrupt flips a bit near the end of an object.
func (w *world) corrupt(name string) {
	r, err := w.store.Get(w.t.Context(), name)
	require.NoError(w.t, err)
	object, err := io.ReadAll(r)
	require.NoError(w.t, err)
	object[len(object)-3] ^= 1
	require.NoError(w.t, w.store.Put(w.t.Context(), name, bytes.NewReader(object)))
}

func manifestOf(base string) string { return strings.TrimSuffix(base, ".backup") + ".manifest" }

func (w *world) catalog(ctx context.Context) (*Catalog, error) {
	w.messages.Reset()
	r := NewReader(w.store, w.keys, &w.messages)
	r.IgnoreDigests = w.lenient
	catalogs, err := r.Catalogs(ctx, "")
	if err != nil {
		return nil, err
	}
	return catalogs[0], nil
}

func (w *world) newArchive() NewArchive {
	draft := archive.NewDraft("", archive.Options{FS: vfs.NewMem()})
	w.t.Cleanup(func() { require.NoError(w.t, draft.Close()) })
	return draft.Start
}

func (w *world) restore(ctx context.Context, target Target) (*fsm.State, Point, error) {
	c, err := w.catalog(ctx)
	if err != nil {
		return nil, Point{}, err
	}
	p, err := c.Plan(ctx, target)
	if err != nil {
		return nil, Point{}, err
	}
	return p.Restore(ctx, w.newArchive())
}

// requireRestores checks that a target leads to the cluster's state at an index.
func (w *world) requireRestores(target Target, index uint64) *fsm.State {
	w.t.Helper()
	s, reached, err := w.restore(w.t.Context(), target)
	require.NoError(w.t, err)
	want := w.states[index]
	require.Equal(w.t, Point{index, history.EntryTime(&w.log[index]), want.Revision(), true}, reached)
	require.Equal(w.t, []uint64{index, want.Term(), want.Digest()}, []uint64{s.Index(), s.Term(), s.Digest()})
	return s
}

func (w *world) requireFails(target Target, phrases ...string) {
	w.t.Helper()
	_, _, err := w.restore(w.t.Context(), target)
	for _, phrase := range phrases {
		require.ErrorContains(w.t, err, phrase)
	}
}

// requireStopsAt checks that a target fails, and that the point which the error offers is
// restorable.
func (w *world) requireStopsAt(target Target, index uint64, phrases ...string) {
	w.t.Helper()
	w.requireFails(target, append(phrases, fmt.Sprintf("--to-index %d", index))...)
	w.requireRestores(toIndex(index), index)
}

func (w *world) verify() *Verification {
	c, err := w.catalog(w.t.Context())
	require.NoError(w.t, err)
	v, err := c.Verify(w.t.Context(), w.newArchive())
	require.NoError(w.t, err)
	return v
}

var latest Target

func toIndex(index uint64) Target       { return Target{Index: &index} }
func toRevision(revision uint64) Target { return Target{Revision: &revision} }
func toTime(t time.Time) Target         { return Target{Time: &t} }
