package archive

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// divide makes the store close a generation at the given number of records.
func (f *fixture) divide(records uint64) *fixture {
	f.store.options.BatchRecords = records
	f.store.UseGenerations(Size{records * quotaShare, 1 << 40})
	return f
}

func (f *fixture) compact() {
	f.store.catalog.compactionDue.Store(true)
	require.NoError(f.t, f.store.Compact(f.t.Context()))
}

// withGenerations returns n sealed generations of 100 messages, one per second of cluster time, and
// an open one with 10.
func withGenerations(t testing.TB, fs vfs.FS, n int) *fixture {
	f := newFixture(t, fs).divide(100)
	for i := range n {
		f.fill(100*i, 100*(i+1))
		f.after(1000)
	}
	f.fill(100*n, 100*n+10)
	f.compact()
	require.Len(t, sealed(f.store), n)
	return f
}

func (f *fixture) names() []string {
	names, err := f.fs.List(parent)
	require.NoError(f.t, err)
	return names
}

func TestSealingWaitsForTheNodesTurn(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t)).divide(100)
	f.store.SetSealTurn(int(time.Hour / (100 * sealTurnPerRecord)))
	f.fill(0, 100)
	f.compact()
	require.Empty(t, sealed(f.store))

	g := f.store.catalog.list()[0]
	g.sealableSince = g.sealableSince.Add(-time.Hour)
	require.NoError(t, f.store.Compact(t.Context()))
	require.Len(t, sealed(f.store), 1)
}

func TestExistingArchiveBecomesTheFirstGeneration(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t))
	f.after(0, declare("c", 1000, 1000))
	f.fill(0, 3000)
	f.compact()
	require.ElementsMatch(t, []string{databaseDir, serialFile, stagingDir}, f.names(), "older versions can open it")

	f.divide(200).after(500)
	f.fill(3000, 3200)
	f.compact()
	require.NoError(t, f.reopen())
	require.ElementsMatch(t, []string{databaseDir, catalogFile, generationDir(2)}, f.names())
	f.requireMessages(3200)

	f.expireAfter(600)
	f.clean()
	f.compact()
	require.NotContains(t, f.names(), databaseDir)
	require.Equal(t, inbox.Duplicate, f.status("c", messageName(3000)))
}

func TestGenerationClosesAfterADay(t *testing.T) {
	t.Parallel()
	f := withGenerations(t, newFS(t), 0)
	f.wait(maxOpenTime)
	f.fill(10, 20)
	f.compact()
	require.Len(t, sealed(f.store), 1)
}

func TestGenerationIsDroppedWholeBehindTheOldestState(t *testing.T) {
	t.Parallel()
	f := withGenerations(t, newFS(t), 3)
	before, pinned := sealed(f.store), f.state.Copy()
	f.after(0, declare("c", 2500, 2500))
	f.expireAfter(1)
	require.NoError(t, f.store.Clean(t.Context(), stateOf(pinned)))
	f.compact()
	require.Equal(t, before, sealed(f.store))

	require.NoError(t, f.store.catalog.whileHeld(before[0], func() error {
		f.clean()
		return f.store.catalog.checkFiles(before[0], noPause) // as a running scrub or transfer does
	}))
	f.compact()
	require.Equal(t, before[1:], sealed(f.store), "the others are not rewritten")
	require.NotContains(t, f.names(), generationDir(before[0].number))
	require.NoError(t, f.reopen())
	require.ErrorContains(t, f.store.Check(stateOf(pinned)), "is newer than the snapshot")
}

func TestSmallGenerationsAreMerged(t *testing.T) {
	t.Parallel()
	const n = maxSmallGenerations + 1
	f := withGenerations(t, newFS(t), n)
	f.store.UseGenerations(Size{1 << 30, 1 << 40})
	f.compact()
	require.Len(t, sealed(f.store), n-minOpenBatches+1)
	f.requireMessages(100 * n)
}

// mixedRetentions returns sealed generations in which a third of the results are still needed.
func mixedRetentions(t *testing.T, fs vfs.FS) (f *fixture, results int) {
	f = newFixture(t, fs).divide(90)
	f.after(0, declare("long", forever, forever), declare("short", 500, 500), declare("short results", forever, 500))
	for i := range 2 {
		f.finishLarge(30*i, 30*(i+1), "long", "short", "short results")
		f.archive()
	}
	f.compact()
	require.Len(t, sealed(f.store), 2)
	f.expireAfter(1000)
	return f, 60
}

func TestLongRetentionDoesNotPinTheSpaceOfShortOnes(t *testing.T) {
	t.Parallel()
	f, results := mixedRetentions(t, newFS(t))
	f.clean()
	f.compact()
	f.requireCompact(results)
	require.Len(t, sealed(f.store), 2)
}

func TestSealedGenerationsShrinkOnANearlyFullDisk(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	disk := newSmallDisk(t)
	f, results := mixedRetentions(t, disk)
	disk.size.Store(fileBytes(disk, parent) + 4<<20)
	for end := time.Now().Add(time.Minute); fileBytes(disk, parent) > f.compactSize(results) && time.Now().Before(end); {
		f.clean()
		f.compact()
		time.Sleep(time.Millisecond) // Pebble deletes files in the background
	}
	f.requireCompact(results)
	require.Empty(t, sealed(f.store))
	disk.size.Store(1 << 30)
	require.NoError(t, f.reopen())
	f.compact()
	require.Len(t, sealed(f.store), 2)
}

func TestGenerationsSurvivePowerLossAtEveryWrite(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	memory := newFS(t)
	fs, inject := injectable(memory)
	f, leader := newFixture(t, fs), withGenerations(t, newFS(t), 3)
	f.fill(0, 100)
	type crash struct {
		fs    vfs.FS
		state *fsm.State
	}
	var mu sync.Mutex
	var crashes []crash
	durable, random := f.state.Copy(), rand.New(rand.NewPCG(1, 1))
	inject.Store(new(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			lost := vfs.CrashCloneCfg{UnsyncedDataPercent: pick(random, 0, 50, 100), RNG: random}
			crashes = append(crashes, crash{memory.CrashClone(lost), durable})
		}
		return nil
	}))
	for _, step := range []func(){
		func() { f.receiveFrom(leader); f.install(leader) },
		func() { f.divide(100).fill(310, 410); f.compact() },
		func() {
			require.NoError(t, f.store.compactor.rebuild(t.Context(), "merged", f.store.catalog.list()[:2]...))
		},
		func() { f.after(0, declare("c", 2500, 2500)); f.expireAfter(1) },
		func() { f.clean(); require.NoError(t, f.store.compactor.unseal(t.Context(), sealed(f.store)[0])) },
		func() { f.expireAfter(2000) },
		func() { f.clean(); f.compact() },
	} {
		step()
		mu.Lock()
		durable = f.state.Copy()
		mu.Unlock()
	}
	require.NoError(t, f.store.Close())
	require.Greater(t, len(crashes), 300)
	for i, c := range crashes {
		after := &fixture{t: t, fs: c.fs, state: c.state}
		require.NoError(t, after.reopen(), "write %d", i)
		require.NoError(t, after.store.Scrub(c.state.Inbox().Extent(), noPause), "write %d", i)
		directories := 0
		for _, name := range after.names() {
			if _, ok := parseGenerationDir(name); ok {
				directories++
			}
		}
		require.Len(t, after.store.catalog.list(), directories, "write %d leaves a directory behind", i)
		require.NoError(t, after.store.Close())
	}
}

func TestReadersSeeEveryRowWhileGenerationsAreReplaced(t *testing.T) {
	t.Parallel()
	f := withGenerations(t, newFS(t), 2)
	live, done := f.state.Copy().Inbox().Extent(), make(chan struct{})
	var readers sync.WaitGroup
	defer readers.Wait()
	defer close(done)
	for _, read := range []func(){
		func() { assert.NoError(t, f.store.Scrub(live, noPause)) },
		func() { f.store.Maintain(live.Len()) },
		func() {
			r, err := f.store.Find(keyOf("c", messageName(rand.IntN(210))), live)
			assert.NotNil(t, r, err)
		},
	} {
		readers.Go(func() {
			for {
				select {
				case <-done:
					return
				case <-time.After(time.Microsecond):
					read()
				}
			}
		})
	}
	for i := range 8 {
		f.fill(1000+100*i, 1100+100*i)
		f.compact()
		require.NoError(t, f.store.compactor.rebuild(t.Context(), "merged", sealed(f.store)[:2]...))
	}
}

func (f *fixture) restored(generationRecords uint64) *fixture {
	next := newFixture(f.t, newFS(f.t)).divide(generationRecords)
	importer := NewImporter(next.store)
	defer importer.Close()
	var err error
	next.state, err = fsm.ImportSnapshot(bytes.NewReader(backupOf(f.t, f.state)), importer.Add)
	require.NoError(f.t, err)
	require.NoError(f.t, importer.Finish(stateOf(next.state)))
	require.NoError(f.t, next.reopen())
	return next.divide(generationRecords)
}

func TestRestoreBuildsSealedGenerations(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t))
	for i := range 1000 { // the names have several lengths, so queue order differs from key order
		f.after(1, process(fmt.Sprint(i%200), messageName(i), nil))
	}
	f.after(1)
	next := f.restored(300)
	require.Len(t, sealed(next.store), 4)
	require.Equal(t, backupOf(t, f.state), backupOf(t, next.state))
}

func FuzzDecodeGenerationFormats(f *testing.F) {
	l := &seal{summary: newSummary(), filter: sealedFile{name: filterFile}}
	l.add(&inbox.Record{Key: keyOf("c", "m"), Result: []byte("r")})
	c := &fileChunk{file: sealedFile{name: sealFile, size: 1}, data: []byte{1}}
	for _, seed := range [][]byte{l.encode(), c.append(nil), (&storedCatalog{entries: make([]catalogEntry, 2)}).encode()} {
		content, _ := cutChecksum(seed)
		f.Add(content)
	}
	f.Fuzz(func(t *testing.T, content []byte) {
		b := appendChecksum(bytes.Clone(content))
		if c, err := decodeCatalog(b); err == nil {
			require.Equal(t, b, c.encode())
		}
		if c, err := decodeFileChunk(b); err == nil {
			require.Equal(t, b, c.append(nil))
			require.NotContains(t, c.file.name, "/")
		}
		if l, err := decodeSeal(b); err == nil {
			again, err := decodeSeal(l.encode())
			require.NoError(t, err)
			require.Equal(t, l.isObsolete(inbox.NewExtent()), again.isObsolete(inbox.NewExtent()))
		}
	})
}

// The expired results take almost no space, so a rewrite is much larger than its estimate.
func TestRewriteThatDoesNotFitIsNotRepeated(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	disk := newSmallDisk(t)
	f := newFixture(t, disk).divide(100)
	f.store.options.LogReserveBytes = 0
	f.after(0, declare("short", 500, 500))
	for i := range 200 {
		f.after(0, process("short", messageName(i), make([]byte, largeResult)))
	}
	f.finishLarge(0, 40, "long")
	f.archive()
	f.compact()
	f.expireAfter(1000)
	disk.size.Store(fileBytes(disk, parent) + 3<<20)
	f.clean()
	f.compact()
	require.Len(t, sealed(f.store), 1)
	f.compact()
	require.Empty(t, sealed(f.store), "it is cleaned in place")
	f.requireCompact(40)
}

func TestLeftoversDoNotPreventAStartOnAFullDisk(t *testing.T) {
	t.Parallel()
	disk := newSmallDisk(t)
	f := withGenerations(t, disk, 1)
	require.NoError(t, f.store.Close())
	require.NoError(t, disk.MkdirAll(f.store.disk.path(generationDir(99)), 0o700))
	writeFile(t, disk, f.store.disk.path(generationDir(99))+"/000004.sst", make([]byte, 1<<20))
	disk.size.Store(fileBytes(disk, parent))
	require.NoError(t, f.reopen())
	f.requireMessages(110)
}

func TestReapplyingTheLogStoresNoRowTwice(t *testing.T) {
	t.Parallel()
	f := newFixture(t, newFS(t))
	snapshot := f.state
	for range 3 {
		f.state = snapshot.Copy()
		require.NoError(t, f.reopen())
		f.divide(100).fill(0, 100)
		f.fill(100, 150)
		rows, _ := stored(t, f.store, rowTag)
		require.Equal(t, 150, rows)
		f.compact()
		f.requireMessages(150)
	}
}
