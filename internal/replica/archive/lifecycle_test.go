package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
)

// lifeCycle takes an archive through every kind of operation. Each step starts from the files that
// the previous one left, and can be repeated after a failure.
var lifeCycle = []lifeStep{
	{"create", (*life).write},
	{"append", (*life).write},
	{"compact-metadata", (*life).compactMetadata},
	{"restart", (*life).restart},
	{"seal", (*life).seal},
	{"second-generation", (*life).write},
	{"expire", (*life).expire},
	{"append-after-expiry", (*life).write},
	{"clean", (*life).clean},
	{"rewrite", (*life).rewrite},
	{"compact", (*life).compact},
	{"restart-with-sealed", (*life).restart},
	{"merge", (*life).merge},
	{"third-generation", (*life).write},
	{"look-up", (*life).compare},
	{"install", (*life).install},
	{"recover", (*life).recover},
	{"restore", (*life).restore},
	{"expire-restored", (*life).expire},
	{"unseal", (*life).unseal},
}

type lifeStep struct {
	name string
	run  func(*life) error
}

const (
	messagesPerWrite    = 8
	recordsUntilSealing = 48 // two writes for each of lifeConsumers
	shortRetention      = 500
)

var (
	lifeConsumers  = []string{"a-loses-results", "b-expires", "c-stays"}
	errWrongResult = errors.New("wrong result")
)

// life is an archive and its state, with a reference state that keeps everything in memory.
type life struct {
	fs               vfs.FS
	dir              string
	store            *pebbleStore
	state, reference *fsm.State
	messages         int
}

func newLife() *life {
	l := &life{dir: parent, state: fsm.New(), reference: fsm.New()}
	l.apply(genesis())
	l.apply(&fsm.Entry{NewLevel: fsm.FeatureLevel})
	l.apply(&fsm.Entry{Items: []fsm.Item{
		declare(lifeConsumers[0], 100_000, shortRetention), declare(lifeConsumers[1], shortRetention, shortRetention)}})
	return l
}

// startFrom returns a copy of l that has opened the archive in the given file system.
func (l *life) startFrom(fs vfs.FS) (started *life, err error) {
	started = &life{fs: fs, dir: l.dir, state: l.state.Copy(), reference: l.reference.Copy(), messages: l.messages}
	started.store, err = started.open(l.dir, started.state)
	return started, err
}

func (l *life) open(dir string, state *fsm.State) (*pebbleStore, error) {
	s, err := openStore(dir, Options{FS: l.fs, BatchRecords: recordsUntilSealing})
	if err != nil {
		return nil, err
	}
	disableBlockCache(s)
	s.UseGenerations(Size{recordsUntilSealing * quotaShare, 1 << 40})
	for _, g := range s.catalog.list() { // Small tables then have a two-level index, as large ones do.
		g.options.Levels[0].BlockSize, g.options.Levels[0].IndexBlockSize = 256, 256
	}
	state.UseArchive(s)
	return s, s.Check(stateOf(state))
}

// disableBlockCache exposes every read to faults. An excision, for example, would otherwise find
// its blocks in the cache, because cleanup has just scanned them.
func disableBlockCache(s *pebbleStore) {
	s.catalog.caches.attach(new(pebble.Options), 0) // An empty archive has no cache yet.
	s.catalog.caches.blocks.Reserve(maxCacheBytes)
}

// closeHealthy also returns a failure of the store's background work.
func closeHealthy(s *pebbleStore) error { return errors.Join(s.Close(), s.Err()) }

// switchTo closes the archive, and continues with the one in dir.
func (l *life) switchTo(dir string) error {
	if err := closeHealthy(l.store); err != nil {
		return err
	}
	s, err := l.open(dir, l.state)
	if err == nil {
		l.store, l.dir = s, dir
	}
	return err
}

func (l *life) perform(step lifeStep) error {
	return inbox.CatchArchiveError(func() error { return step.run(l) })
}

func (l *life) newest() *generation {
	list := l.store.catalog.list()
	return list[len(list)-1]
}

// apply applies an entry to both states. Its time is relative to that of the previous entry.
func (l *life) apply(e *fsm.Entry) {
	e.Time += l.reference.Time()
	next := l.state.Copy() // A failed read panics halfway through the entry.
	for _, s := range []*fsm.State{next, l.reference} {
		if _, err := s.Apply(s.Index()+1, 1, e.Encode(nil)); err != nil {
			panic(err)
		}
	}
	l.state = next
}

func (l *life) expire() error {
	l.apply(&fsm.Entry{Time: shortRetention + 100})
	for l.reference.Overdue() {
		l.apply(&fsm.Entry{})
	}
	return nil
}

func (l *life) write() error {
	for range messagesPerWrite {
		entry, incompressible := &fsm.Entry{Time: 1}, make([]byte, 600)
		_, _ = rand.NewChaCha8([32]byte{byte(l.messages)}).Read(incompressible)
		for _, consumer := range lifeConsumers {
			entry.Items = append(entry.Items, process(consumer, messageName(l.messages), incompressible))
		}
		l.apply(entry)
		l.messages++
	}
	l.apply(&fsm.Entry{Time: 1})
	batch := l.state.Copy().Archivable()
	if err := l.store.Buffer(testCluster, l.state.Inbox().Extent().Bound(), batch, BatchRecords); err != nil {
		return err
	}
	l.state.MarkArchived(batch)
	return l.store.Flush(l.state.Inbox().Extent())
}

func (l *life) seal() error { return l.store.Compact(context.Background()) }

func (l *life) clean() error { return l.store.Clean(context.Background(), stateOf(l.state)) }

func (l *life) restart() error { return l.switchTo(l.dir) }

func (l *life) rewrite() error {
	return l.store.catalog.writeIn(l.newest(), func(w *writer) error {
		_, err := w.rewrite([]byte{rowTag}, []byte{rowTag + 1}, 2000) // ends within a table
		return err
	})
}

func (l *life) compact() error { return l.compactTags(markerTag, rowTag+1) }

// compactMetadata keeps the serial visible when a truncated manifest hides the rows.
func (l *life) compactMetadata() error { return l.compactTags(metadataTag, hiddenTag) }

func (l *life) compactTags(from, to byte) error {
	return l.store.catalog.change(func() error {
		return l.newest().Compact(context.Background(), []byte{from}, []byte{to}, false)
	})
}

func (l *life) merge() error {
	return l.store.health.supervise(func() error {
		return l.store.compactor.rebuild(context.Background(), "merged", l.store.catalog.list()...)
	})
}

func (l *life) unseal() error {
	if err := l.clean(); err != nil || len(sealed(l.store)) == 0 {
		return err
	}
	return l.store.health.supervise(func() error {
		return l.store.compactor.unseal(context.Background(), sealed(l.store)[0])
	})
}

// install keeps the follower's files, so that a second attempt resumes the transfer.
func (l *life) install() error {
	const dir = "follower"
	if err := errors.Join(l.fs.MkdirAll(dir, 0o700), l.store.disk.syncDir("")); err != nil {
		return err
	}
	empty := fsm.New()
	follower, err := l.open(dir, empty)
	if err != nil {
		return err
	}
	err = l.store.Send(stateOf(l.state), func(request []byte, _ int) ([]byte, error) {
		response, _, err := follower.Receive(stateOf(empty), request)
		return response, err
	})
	if err == nil && !follower.Covers(stateOf(empty), stateOf(l.state)) {
		err = errInterrupted
	}
	if err = errors.Join(err, closeHealthy(follower)); err != nil {
		return err
	}
	return l.switchTo(dir)
}

// recover includes a restart, so that some second attempts follow a power cut during startup.
func (l *life) recover() error {
	const dir = "recovered"
	if err := l.store.disk.makeDir(dir); err != nil {
		return err
	}
	if err := l.store.CloneFor(dir, [16]byte{}, stateOf(l.state)); err != nil {
		return err
	}
	if err := l.restart(); err != nil {
		return err
	}
	return l.switchTo(dir)
}

func (l *life) restore() error {
	const dir = "restored"
	var backup bytes.Buffer
	if err := errors.Join(l.state.WriteSnapshot(&backup), l.store.disk.makeDir(dir)); err != nil {
		return err
	}
	s, err := l.open(dir, fsm.New())
	if err != nil {
		return err
	}
	s.UseGenerations(Size{1000 * quotaShare, 1 << 40})
	importer := NewImporter(s)
	state, err := fsm.ImportSnapshot(&backup, importer.Add)
	if err == nil {
		err = importer.Finish(stateOf(state))
	}
	importer.Close()
	if err = errors.Join(err, closeHealthy(s)); err != nil {
		return err
	}
	l.state = state
	state.UseArchive(s)
	return l.switchTo(dir)
}

// compare looks up every message, and returns errWrongResult if the reference state disagrees.
func (l *life) compare() error {
	if l.state.Digest() != l.reference.Digest() {
		return fmt.Errorf("%w: the digests differ", errWrongResult)
	}
	return inbox.CatchArchiveError(func() error {
		for i := range l.messages {
			for _, consumer := range lifeConsumers {
				key := keyOf(consumer, messageName(i))
				want, exists := l.reference.Inbox().Get(key)
				got, found := l.state.Inbox().Get(key)
				if found != exists || (found && !bytes.Equal(got.Result, want.Result)) {
					return fmt.Errorf("%w for %v: found is %v", errWrongResult, key, found)
				}
			}
		}
		return nil
	})
}
