package parts_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sort"
	"strings"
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
	"github.com/kvonce/kvonce/internal/backup/parts"
	"github.com/kvonce/kvonce/internal/backup/replay"
	"github.com/kvonce/kvonce/internal/replica/archive"
)

const day = 24 * time.Hour

var (
	ctx       = context.Background()
	clusterID = fsm.ID{0xc1}
	epoch     = time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
)

// node is a state with an archive in memory. The tests never repeat a message key.
type node struct {
	*fsm.State
	rows map[inbox.Queue][]*inbox.Record
	read int // the number of rows that were read
}

func (n *node) Find(inbox.Key, inbox.Extent) (*inbox.Record, error) { return nil, nil }

func (n *node) Read(q inbox.Queue, from inbox.Place, before, _ uint64) (found []*inbox.Record, _ error) {
	rows := n.rows[q]
	i := sort.Search(len(rows), func(i int) bool {
		return rows[i].Since > from.Since || (rows[i].Since == from.Since && rows[i].Message >= from.Message)
	})
	for ; i < len(rows) && rows[i].Since < before && len(found) < 8; i++ {
		found = append(found, rows[i])
	}
	n.read += len(found)
	return found, nil
}

func (n *node) archive() {
	batch := n.Archivable()
	sorted := slices.Clone(batch)
	sort.Slice(sorted, func(i, j int) bool { return sorted[i].Precedes(sorted[j]) })
	for _, r := range sorted {
		n.rows[r.Queue()] = append(n.rows[r.Queue()], r)
	}
	if len(batch) > 0 {
		n.MarkArchived(batch)
	}
}

// world is a cluster of two nodes with a simulated clock, and its continuous backup.
type world struct {
	t         require.TestingT
	store     *storetest.Memory
	nodes     [2]*node
	elapsed   time.Duration
	messages  int
	unshipped []raft.Log
	key       *age.X25519Identity // nil without encryption
	keys      history.Keys
	strict    bool
	output    bytes.Buffer // of restores

	baseBytes, partBytes, logBytes int64 // uploaded so far
}

func newWorld(t require.TestingT, level uint64) *world {
	w := &world{t: t, store: storetest.NewMemory()}
	for i := range w.nodes {
		w.nodes[i] = &node{State: fsm.New(), rows: map[inbox.Queue][]*inbox.Record{}}
		w.nodes[i].UseArchive(w.nodes[i])
	}
	genesis := fsm.Genesis{ClusterName: "shop", ClusterID: clusterID, Settings: fsm.DefaultSettings()}
	w.apply(fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemGenesis, Genesis: genesis}}})
	w.apply(fsm.Entry{NewLevel: level})
	return w
}

func (w *world) now() time.Time { return epoch.Add(w.elapsed) }

// clusterTime counts a minute as a millisecond, because an entry advances it by only a few seconds.
func clusterTime(d time.Duration) uint64 { return uint64(d / time.Minute) }

func (w *world) apply(e fsm.Entry) {
	e.Time, e.Wall = clusterTime(w.elapsed), uint64(w.now().UnixMilli())
	l := raft.Log{Index: w.nodes[0].Index() + 1, Term: 1, Type: raft.LogCommand, Data: e.Encode(nil)}
	for _, n := range w.nodes {
		_, err := n.Apply(l.Index, l.Term, l.Data)
		require.NoError(w.t, err)
	}
	w.unshipped = append(w.unshipped, l)
	w.store.SetClockOffset(time.Until(w.now()))
}

func (w *world) run(commands ...fsm.Command) {
	var e fsm.Entry
	for _, c := range commands {
		e.Items = append(e.Items, fsm.Item{Kind: fsm.ItemUnregistered, Command: c.Encode()})
	}
	w.apply(e)
}

func (w *world) retain(consumer string, records, results time.Duration) {
	c := inbox.Call{Kind: inbox.SetConsumer, Key: inbox.Key{ConsumerKey: inbox.ConsumerKey{Name: consumer}}, Declared: true,
		Periods: inbox.RetentionPeriods{Retention: clusterTime(records), ResultRetention: clusterTime(results), EntityRetention: 1}}
	w.run(fsm.Command{Kind: fsm.Kind(c.Kind), Inbox: &c})
}

// process lets time pass in steps, and finishes one message per listed consumer in each step.
func (w *world) process(d time.Duration, steps int, consumers ...string) {
	for range steps {
		var commands []fsm.Command
		for _, name := range consumers {
			w.messages++
			id := sha256.Sum256(fmt.Append(nil, w.messages))
			fingerprint := sha256.Sum256(id[:])
			c := inbox.Call{Kind: inbox.Process, Fingerprint: string(fingerprint[:]), Result: id[16:],
				Key: inbox.Key{ConsumerKey: inbox.ConsumerKey{Name: name}, Message: fmt.Sprintf("%x", id[:16])}}
			commands = append(commands, fsm.Command{Kind: fsm.Kind(c.Kind), Inbox: &c})
		}
		w.run(commands...)
		w.elapsed += d / time.Duration(steps)
	}
	for w.run(); w.nodes[0].Time() < clusterTime(w.elapsed); {
		w.run()
	}
}

func (w *world) useNewKey() {
	key, err := age.GenerateX25519Identity()
	require.NoError(w.t, err)
	w.key, w.keys = key, append(w.keys, key)
}

func (w *world) history() *history.History {
	if w.key == nil {
		return history.New(w.store, clusterID, nil)
	}
	return history.New(w.store, clusterID, []age.Recipient{w.key.Recipient()})
}

func buffered(ctx context.Context, write func(io.Writer) error, put func(context.Context, io.Reader) error) error {
	var content bytes.Buffer
	if err := write(&content); err != nil {
		return err
	}
	return put(ctx, &content)
}

// tryBase writes a base of a state, and returns its parts.
func (w *world) tryBase(s *fsm.State) (list []history.Part, err error) {
	write := backup.Write
	if parts.Needed(s) {
		writer := parts.Writer{History: w.history(), State: s, Node: "n1", Now: w.now(), Strict: w.strict, Stream: buffered,
			Log: slog.New(slog.DiscardHandler)}
		if w.key != nil {
			writer.Recipients = w.key.Recipient().String()
		}
		list, err = writer.Write(ctx)
		if write, w.partBytes = backup.WriteParted, w.partBytes+writer.Uploaded; err != nil {
			return nil, err
		}
	}
	var file bytes.Buffer
	require.NoError(w.t, write(&file, s, "n1", "test", w.now()))
	b, err := w.history().PutBaseFor(ctx, "", s, w.now(), &file, list...)
	if err == nil {
		w.baseBytes += b.Size + int64(len(w.content(b.ManifestName())))
	}
	return list, err
}

func (w *world) ship() {
	if len(w.unshipped) > 0 {
		s, err := w.history().PutSegment(ctx, w.unshipped, &history.Checkpoint{Revision: w.nodes[0].Revision(), Digest: w.nodes[0].Digest()})
		require.NoError(w.t, err)
		w.unshipped, w.logBytes = nil, w.logBytes+s.Size
	}
}

// base ships the log, and writes a base of the first node after it has archived all messages.
func (w *world) base() []history.Part {
	w.ship()
	w.nodes[0].archive()
	list, err := w.tryBase(w.nodes[0].State)
	require.NoError(w.t, err)
	return list
}

func (w *world) prune(window time.Duration) history.Pruned {
	p, err := w.history().Prune(ctx, w.now(), window)
	require.NoError(w.t, err)
	return p
}

func (w *world) content(name string) []byte {
	r, err := w.store.Get(ctx, name)
	require.NoError(w.t, err)
	content, err := io.ReadAll(r)
	require.NoError(w.t, err)
	return content
}

func (w *world) flipBit(name string) {
	content := w.content(name)
	content[len(content)/2] ^= 1
	require.NoError(w.t, w.store.Put(ctx, name, bytes.NewReader(content)))
}

// stored returns the names of the objects with a suffix.
func (w *world) stored(suffix string) (names []string) {
	for _, o := range w.store.Objects() {
		if strings.HasSuffix(o.Name, suffix) {
			names = append(names, o.Name)
		}
	}
	return names
}

func names(list []history.Part) (names []string) {
	for _, p := range list {
		names = append(names, p.Name)
	}
	return names
}

// failPutsAfter lets the given number of uploads succeed.
func (w *world) failPutsAfter(n int) {
	w.store.SetHook(func(_ context.Context, c storetest.Call) error {
		if c.Op == storetest.Put && !c.After {
			if n--; n < 0 {
				return io.ErrShortWrite
			}
		}
		return nil
	})
}

func (w *world) catalog() *replay.Catalog {
	w.output.Reset()
	catalogs, err := replay.NewReader(w.store, w.keys, &w.output).Catalogs(ctx, "")
	require.NoError(w.t, err)
	return catalogs[0]
}

func (w *world) snapshot(s *fsm.State) [32]byte {
	var b bytes.Buffer
	require.NoError(w.t, s.WriteSnapshot(&b))
	return sha256.Sum256(b.Bytes())
}

// restore checks that the backup has a state with all its archived messages, and returns any warnings.
func (w *world) restore(want *fsm.State) string {
	draft := archive.NewDraft("", archive.Options{FS: vfs.NewMem()})
	defer func() { require.NoError(w.t, draft.Close()) }()
	plan, err := w.catalog().Plan(ctx, replay.Target{Index: new(want.Index())})
	require.NoError(w.t, err)
	s, _, err := plan.Restore(ctx, draft.Start)
	require.NoError(w.t, err)
	require.Equal(w.t, w.snapshot(want), w.snapshot(s))
	_, warnings, _ := strings.Cut(w.output.String(), "warning")
	return warnings
}

func (w *world) verify() []error {
	draft := archive.NewDraft("", archive.Options{FS: vfs.NewMem()})
	defer func() { require.NoError(w.t, draft.Close()) }()
	v, err := w.catalog().Verify(ctx, draft.Start)
	require.NoError(w.t, err)
	return v.Problems
}
