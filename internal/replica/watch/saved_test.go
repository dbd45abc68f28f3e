package watch

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvonce/kvonce/fsm"
)

var testCluster = fsm.ID{1}

// ledger is a source that also keeps its mutations, so that it can replay them like a log.
type ledger struct {
	*source
	log []fsm.Mutation
}

func newLedger(t require.TestingT, historyBytes int) *ledger {
	l := &ledger{source: newSource(t, historyBytes)}
	l.commit(fsm.Entry{NewLevel: fsm.MinServingLevel})
	return l
}

func (l *ledger) commit(e fsm.Entry) {
	_, err := l.state.Apply(l.state.Index()+1, 1, e.Encode(nil))
	require.NoError(l.t, err)
}

// queue publishes the pending mutations without recording them, as when Hub.Run has stopped.
func (l *ledger) queue() {
	l.hub.Publish(l.pending, l.state.Revision())
	l.log, l.pending = append(l.log, l.pending...), nil
}

// skipRevision writes a key that looks like a lock's, which first uses a revision without events.
func (l *ledger) skipRevision() {
	before := l.state.Revision()
	l.write(put(fmt.Sprintf("a#%020d", before+1), 1))
	require.Equal(l.t, before+2, l.state.Revision())
}

// expire writes a key with a TTL, and overwrites it once that has passed.
func (l *ledger) expire() {
	l.write(fsm.Op{Kind: fsm.Put, Key: []byte("ab"), TTL: 1})
	l.commit(fsm.Entry{Time: l.state.Time() + 2})
	l.pending = append(l.pending, l.state.Mutations()...)
	l.write(put("ab", 1))
}

func (l *ledger) encode() []byte {
	var file bytes.Buffer
	require.NoError(l.t, l.hub.Save(testCluster).write(context.Background(), &file))
	return file.Bytes()
}

// restart returns the hub of a node that loads a file and a snapshot, and then replays its log.
func (l *ledger) restart(file []byte, snapshot uint64, historyBytes int) *Hub {
	saved, err := readSaved(bytes.NewReader(file), historyBytes)
	require.NoError(l.t, err)
	h := NewHub(historyBytes)
	h.Publish(nil, snapshot)
	require.NoError(l.t, h.Resume(saved, testCluster, snapshot))
	replayed := slices.DeleteFunc(slices.Clone(l.log), func(m fsm.Mutation) bool { return m.Revision() <= snapshot })
	h.Publish(replayed, l.state.Revision())
	h.recordPublished()
	return h
}

// delivery is everything that a watcher receives.
type delivery struct {
	events   []fsm.Event
	revision uint64
	gone     bool
}

func deliver(t require.TestingT, h *Hub, keys Range, after uint64) (d delivery) {
	w, err := h.Watch(keys, after)
	if err != nil {
		require.ErrorIs(t, err, ErrHistoryGone)
		return delivery{gone: true}
	}
	defer w.Close()
	for isReady(w) {
		b, err := next(w)
		if errors.Is(err, ErrHistoryGone) {
			return delivery{events: d.events, gone: true}
		}
		require.NoError(t, err)
		d.events, d.revision = append(d.events, b.Events...), b.Revision
	}
	return d
}

func (l *ledger) changeRandomly(t *rapid.T, historyBytes int) {
	key := rapid.StringMatching(`[ab]{1,2}`)
	switch rapid.IntRange(0, 11).Draw(t, "change") {
	case 0:
		l.skipRevision()
	case 1:
		l.expire()
	case 2:
		l.write(fsm.Op{Kind: fsm.DeleteRange, Key: []byte(key.Draw(t, "start"))})
	case 3: // This revision is omitted.
		l.write(put(key.Draw(t, "key"), historyBytes/2), put("c", 1))
	case 4:
		l.write(put(key.Draw(t, "key"), 30_000), put(key.Draw(t, "second key"), 1))
	case 5: // This ends a chunk.
		l.queue()
	default:
		l.write(put(key.Draw(t, "key"), 1))
	}
}

func TestResumedHistoryDeliversWhatAnUninterruptedOneDoes(t *testing.T) {
	const historyBytes = 160 << 10
	rapid.Check(t, func(t *rapid.T) {
		l := newLedger(t, historyBytes)
		for range rapid.IntRange(0, 50).Draw(t, "changes") {
			l.changeRandomly(t, historyBytes)
		}
		l.queue()
		file := l.encode()
		snapshot := rapid.Uint64Range(0, l.state.Revision()).Draw(t, "snapshot")
		// The file is stale if the node has since run a release that ignores it.
		for range rapid.IntRange(0, 3).Draw(t, "changes after the save") {
			l.changeRandomly(t, historyBytes)
		}
		l.queue()
		l.hub.recordPublished()

		resumed := l.restart(file, snapshot, historyBytes)

		// A replay forms other chunks, and a full history evicts whole chunks.
		oldest := max(l.hub.Stats().OldestRevision, resumed.Stats().OldestRevision)
		if l.hub.Stats().OldestRevision == 0 && l.hub.Stats().HistoryBytes < historyBytes-2*chunkOverhead {
			require.Zero(t, oldest)
		}
		if oldest > l.hub.Stats().OldestRevision {
			require.Greater(t, resumed.Stats().HistoryBytes, historyBytes/2-chunkBytes-2*chunkOverhead)
		}
		require.LessOrEqual(t, resumed.Stats().HistoryBytes, historyBytes)
		for after := oldest; after <= l.state.Revision(); after++ {
			for _, keys := range []Range{{}, {"a", "b"}, {"bb", "bc"}} {
				want, got := deliver(t, l.hub, keys, after), deliver(t, resumed, keys, after)
				require.True(t, slices.Equal(want.events, got.events), "the events of %q after %d", keys, after)
				require.Equal(t, []any{want.revision, want.gone}, []any{got.revision, got.gone})
			}
		}
	})
}

// smallLedger has a chunk of several revisions, one without events among them, and an omitted one.
func smallLedger(t require.TestingT) *ledger {
	l := newLedger(t, 64<<10)
	l.write(put("a", 1), put("b", 1))
	l.skipRevision()
	l.expire()
	l.write(put("large", 32<<10))
	l.write(fsm.Op{Kind: fsm.Delete, Key: []byte("a")})
	l.queue()
	return l
}

func TestSavedHistoryIsReadUnchanged(t *testing.T) {
	l := smallLedger(t)
	saved, err := readSaved(bytes.NewReader(l.encode()), 64<<10)
	require.NoError(t, err)
	require.Equal(t, l.hub.Save(testCluster), saved)
}

func TestResumeRespectsALoweredLimit(t *testing.T) {
	l := newLedger(t, 1<<20)
	for range 200 {
		l.write(put("k", 1000))
		l.queue()
	}
	resumed := l.restart(l.encode(), 190, 64<<10)

	stats := resumed.Stats()
	require.InDelta(t, 63<<10, stats.HistoryBytes, 1<<10)
	require.Equal(t, l.all[stats.OldestRevision:], deliver(t, resumed, Range{}, stats.OldestRevision).events)
	require.True(t, deliver(t, resumed, Range{}, stats.OldestRevision-1).gone)
}

func TestResumeRejectsAHistoryThatDoesNotLeadToTheSnapshot(t *testing.T) {
	l := smallLedger(t)
	head := l.state.Revision()
	for problem, snapshot := range map[string]struct {
		cluster  fsm.ID
		revision uint64
	}{
		"another cluster":     {fsm.ID{2}, head},
		"before the snapshot": {testCluster, head + 1},
	} {
		h := NewHub(64 << 10)
		require.ErrorContains(t, h.Resume(l.hub.Save(testCluster), snapshot.cluster, snapshot.revision), problem)
		h.record(update{nil, snapshot.revision})
		require.Equal(t, Stats{OldestRevision: snapshot.revision}, h.Stats())
	}
}

func TestSnapshotInstallDiscardsAResumedHistory(t *testing.T) {
	l := smallLedger(t)
	head := l.state.Revision()
	h := l.restart(l.encode(), head, 64<<10)
	h.record(update{nil, head + 1})
	require.Equal(t, Stats{OldestRevision: head + 1}, h.Stats())
}

func TestEveryTruncationAndBitFlipIsDetected(t *testing.T) {
	file := smallLedger(t).encode()
	for i := range file {
		_, err := readSaved(bytes.NewReader(file[:i]), 64<<10)
		require.Error(t, err, "the first %d bytes", i)

		corrupt := slices.Clone(file)
		corrupt[i] ^= 1 << (i % 8)
		_, err = readSaved(bytes.NewReader(corrupt), 64<<10)
		require.Error(t, err, "byte %d", i)
	}
}

// FuzzReadSaved adds valid checksums, which would otherwise keep every input from the parser.
func FuzzReadSaved(f *testing.F) {
	saved := smallLedger(f).hub.Save(testCluster)
	for _, c := range saved.history.chunks {
		one := Saved{history: history{floor: c.first - 1, head: c.last}}
		f.Add(one.appendHeader(nil), c.append(nil))
	}
	f.Fuzz(func(t *testing.T, header, chunk []byte) {
		var file bytes.Buffer
		frames := frameWriter{to: &file}
		require.NoError(t, errors.Join(frames.write(header), frames.write(chunk)))
		s, err := readSaved(&file, 1<<20)
		if err != nil {
			return
		}
		h := NewHub(1 << 20)
		require.NoError(t, h.Resume(s, s.cluster, s.history.head))
		for _, e := range deliver(t, h, Range{}, h.Stats().OldestRevision).events {
			e.Put()
		}
	})
}

func TestFileIsPrivateAndIsReadOnlyOnce(t *testing.T) {
	path := filepath.Join(t.TempDir(), "history")
	saved := smallLedger(t).hub.Save(testCluster)
	require.NoError(t, saved.WriteFile(t.Context(), path))
	info, err := os.Stat(path)
	require.NoError(t, err)
	if runtime.GOOS != "windows" {
		require.EqualValues(t, 0o600, info.Mode().Perm())
	}

	for _, want := range []*Saved{saved, nil} {
		taken, err := TakeFile(path, 64<<10)
		require.NoError(t, err)
		require.Equal(t, want, taken)
		require.NoFileExists(t, path)
	}
}

func TestFailedSaveLeavesNoFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "history")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, smallLedger(t).hub.Save(testCluster).WriteFile(ctx, path), context.Canceled)
	require.NoFileExists(t, path)
}

// BenchmarkFile saves and loads a full history of the default size, and of ten times that. Each
// chunk has one small change, which is the slowest case.
func BenchmarkFile(b *testing.B) {
	for _, mib := range []int{32, 320} {
		b.Run(fmt.Sprint(mib, "MiB"), func(b *testing.B) {
			s := newSource(b, mib<<20)
			for i := 0; s.hub.Stats().OldestRevision == 0; i++ {
				s.write(put(fmt.Sprint("accounts/", i%1000), 100))
				s.publish()
				s.all = nil
			}
			path := filepath.Join(b.TempDir(), "history")
			b.Run("save", func(b *testing.B) {
				for b.Loop() {
					require.NoError(b, os.RemoveAll(path))
					require.NoError(b, s.hub.Save(testCluster).WriteFile(b.Context(), path))
				}
			})
			b.Run("load", func(b *testing.B) {
				for b.Loop() {
					saved, err := readFile(path, mib<<20)
					require.NoError(b, err)
					require.NoError(b, NewHub(mib<<20).Resume(saved, testCluster, s.state.Revision()))
				}
			})
		})
	}
}
