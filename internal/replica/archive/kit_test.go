package archive

import (
	"bytes"
	"fmt"
	"log/slog"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
)

const parent = "raft"

var testCluster = fsm.ID{1}

func stateOf(s *fsm.State) State {
	return State{Cluster: s.ClusterID(), Index: s.Index(), Extent: s.Inbox().Extent()}
}

func syncDir(t require.TestingT, fs vfs.FS, name string) {
	dir, err := fs.OpenDir(name)
	require.NoError(t, err)
	require.NoError(t, dir.Sync())
	require.NoError(t, dir.Close())
}

func genesis(changes ...fsm.Change) *fsm.Entry {
	settings, _ := fsm.DefaultSettings().With(changes...)
	return &fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemGenesis,
		Genesis: fsm.Genesis{ClusterName: "test", ClusterID: testCluster, Settings: settings}}}}
}

func keyOf(consumer, message string) inbox.Key {
	return inbox.Key{ConsumerKey: inbox.ConsumerKey{Name: consumer}, Message: message}
}

func item(c inbox.Call) fsm.Item {
	command := fsm.Command{Kind: fsm.Kind(c.Kind), Inbox: &c}
	return fsm.Item{Kind: fsm.ItemUnregistered, Command: command.Encode()}
}

func process(consumer, message string, result []byte) fsm.Item {
	return item(inbox.Call{Kind: inbox.Process, Key: keyOf(consumer, message), Result: result})
}

func declare(consumer string, retention, resultRetention uint64) fsm.Item {
	return item(inbox.Call{Kind: inbox.SetConsumer, Key: keyOf(consumer, ""), Declared: true,
		Periods: inbox.RetentionPeriods{Retention: retention, ResultRetention: resultRetention}})
}

func backupOf(t require.TestingT, s *fsm.State) []byte {
	var b bytes.Buffer
	require.NoError(t, s.WriteSnapshot(&b))
	return b.Bytes()
}

// fixture is a replicated state at feature level 3, together with its archive.
type fixture struct {
	t     testing.TB
	fs    vfs.FS
	store *pebbleStore
	state *fsm.State
}

func newFixture(t testing.TB, fs vfs.FS, changes ...fsm.Change) *fixture {
	f := &fixture{t: t, fs: fs, state: fsm.New()}
	require.NoError(t, f.reopen())
	t.Cleanup(func() { require.NoError(t, f.store.Close()) })
	f.applyEntry(genesis(changes...))
	f.applyEntry(&fsm.Entry{NewLevel: fsm.FeatureLevel})
	return f
}

// reopen reopens and checks the archive, as a starting node does. It returns the error that would
// prevent startup.
func (f *fixture) reopen() error {
	if f.store != nil {
		require.NoError(f.t, f.store.Close())
	}
	store, err := openStore(parent, Options{FS: f.fs, LogReserveBytes: 32 << 20})
	if err != nil {
		return err
	}
	f.store = store
	f.state.UseArchive(store)
	return store.Check(stateOf(f.state))
}

func (f *fixture) applyEntry(e *fsm.Entry) []fsm.Result {
	results, err := f.state.Apply(f.state.Index()+1, 1, e.Encode(nil))
	require.NoError(f.t, err)
	return results
}

// after applies an entry whose time is ms milliseconds after the previous entry's.
func (f *fixture) after(ms uint64, items ...fsm.Item) []fsm.Result {
	return f.applyEntry(&fsm.Entry{Time: f.state.Time() + ms, Items: items})
}

// wait advances cluster time by more than one entry may.
func (f *fixture) wait(ms uint64) {
	for end := f.state.Time() + ms; f.state.Time() < end; {
		f.after(end - f.state.Time())
	}
}

func messageName(i int) string { return fmt.Sprintf("message-%06d", i) }

// fill finishes and archives the messages in [from, to) of the consumer "c".
func (f *fixture) fill(from, to int) {
	f.finish(from, to)
	f.archive()
}

func (f *fixture) archive() {
	batch := f.state.Copy().Archivable()
	require.NoError(f.t, f.store.Add(testCluster, batch, inbox.BoundAfter(batch)))
	f.state.MarkArchived(batch)
}

// redeliver delivers a message to a copy of the state and returns the response.
func (f *fixture) redeliver(consumer, message string) (a *inbox.Response, err error) {
	err = inbox.CatchArchiveError(func() error {
		s, entry := f.state.Copy(), fsm.Entry{Items: []fsm.Item{process(consumer, message, nil)}}
		results, err := s.Apply(s.Index()+1, 1, entry.Encode(nil))
		require.NoError(f.t, err)
		response, err := results[0].Response()
		require.NoError(f.t, err)
		a = response.Inbox
		return nil
	})
	return a, err
}

// stored returns the number of keys with the given tag, and the total size of their values.
func stored(t require.TestingT, s *pebbleStore, tag byte) (keys, valueBytes int) {
	for _, g := range s.catalog.list() {
		it, err := g.NewIter(within(tag))
		require.NoError(t, err)
		for ok := it.First(); ok; ok = it.Next() {
			keys, valueBytes = keys+1, valueBytes+len(it.Value())
		}
		require.NoError(t, it.Close())
	}
	return keys, valueBytes
}

func sealed(s *pebbleStore) []*generation {
	return slices.DeleteFunc(slices.Clone(s.catalog.list()), func(g *generation) bool { return g.seal == nil })
}

// countEvents returns a logger that counts the messages about generations.
func countEvents(seen map[string]int) *slog.Logger {
	return slog.New(slog.NewTextHandler(eventCounter(seen), nil))
}

type eventCounter map[string]int

func (c eventCounter) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(`msg="archive generation`)) { // others may come from Pebble's goroutines
		c[string(bytes.Split(line, []byte{'"'})[1])]++
	}
	return len(line), nil
}
