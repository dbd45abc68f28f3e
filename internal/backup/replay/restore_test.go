package replay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/backup/objectstore/storetest"
	"github.com/kvonce/kvonce/internal/sys/progress"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestEveryTargetResolvesToTheLastWholeEntry(t *testing.T) {
	w := newWorld(t, 4)
	w.noop()                            // 5
	w.run(put("a"), put("b"), put("c")) // 6, with three revisions
	w.run()                             // 7, with none
	w.putUpTo(12)
	w.base(2)
	w.base(9)
	w.ship(1, 4, 8)
	w.shipAs(7, 10, nil)
	w.ship(3, 6)
	w.shipAs(11, 12, nil)

	w.requireRestores(latest, 12)
	for target, want := range map[uint64]uint64{2: 2, 3: 3, 5: 4, 6: 6, 9: 9, 11: 11} {
		w.requireRestores(toIndex(target), want)
		w.requireRestores(toTime(at(target)), want)
		w.requireRestores(toTime(at(target).Add(999*time.Millisecond)), want)
		require.Empty(t, w.messages.String())
	}
	for revision, want := range map[uint64]uint64{1: 2, 3: 4, 5: 4, 6: 7, 8: 9, 10: 11, 11: 12} {
		w.requireRestores(toRevision(revision), want)
	}
	w.requireRestores(toTime(at(12)), 12)
	w.requireFails(toRevision(12), "revision 12 is outside every restorable range", "ended at index 12")
}

func TestTargetsOutsideTheRangesAreRejected(t *testing.T) {
	w := newWorld(t, 20)
	w.ship(1, 4, 8)
	w.base(3)
	w.ship(11, 12, 14, 20)
	w.base(14)
	for _, index := range []uint64{2, 9, 12, 13, 21} {
		for _, target := range []Target{toIndex(index), toTime(at(index)), toRevision(index - 1)} {
			w.requireFails(target, "outside every restorable range", "index 3 (2027-01-15T08:00:03.000Z, revision 2) to index 8",
				"index 14 (2027-01-15T08:00:14.000Z, revision 13) to index 20")
		}
	}
	w.requireRestores(toTime(at(8)), 8)
	w.requireRestores(toRevision(7), 8)
	w.requireRestores(latest, 20)
}

func TestTimeUsesTheEntriesOwnTimes(t *testing.T) {
	w := newWorld(t, 3)
	w.skew = 24 * time.Hour
	w.putUpTo(5)
	w.skew = 0
	w.putUpTo(10)
	w.base(1)
	w.base(7)
	w.ship(2, 5, 10)
	w.requireRestores(toTime(at(5)), 3)
	require.Empty(t, w.messages.String())
	w.requireRestores(toTime(at(8)), 8)
	require.Contains(t, w.messages.String(), "includes entry 4, which is dated 2027-01-16T08:00:04.000Z; to leave it out, use --to-index 3")
}

func TestLatestNeverFallsBackSilently(t *testing.T) {
	for name, breakIt := range map[string]func(w *world, segment string){
		"entry 5 is missing":     func(w *world, segment string) { require.NoError(t, w.store.Delete(t.Context(), segment)) },
		"checksum mismatch":      (*world).corrupt,
		"disagree about entry 5": func(w *world, _ string) { w.log[5].Term++; w.ship(5, 8) },
	} {
		w := newWorld(t, 10)
		w.base(1)
		w.ship(2, 4)
		segment := w.ship(5, 7)
		w.ship(8, 10)
		breakIt(w, segment)
		w.requireStopsAt(latest, 4, name)
		require.Len(t, w.verify().Problems, 1)
	}
}

func TestTimeInACorruptSegmentNamesThePointBefore(t *testing.T) {
	w := newWorld(t, 10)
	w.base(1)
	w.corrupt(w.ship(2, 4, 10))
	w.requireStopsAt(toTime(at(6)), 4, "checksum mismatch")
}

func TestOverlapsReplaceACorruptSegment(t *testing.T) {
	w := newWorld(t, 10)
	w.base(1)
	corrupted := w.ship(2, 4, 8)
	w.corrupt(corrupted)
	w.ship(5, 6, 10)
	w.requireRestores(latest, 10)
	require.Contains(t, w.messages.String(), "warning: "+corrupted+" is corrupt")
	w.requireRestores(toTime(at(5)), 5)
	require.ErrorContains(t, errors.Join(w.verify().Problems...), corrupted)
}

func TestAnOlderBaseReplacesABadOne(t *testing.T) {
	for warning, addBase := range map[string]func(*world){
		"using the base at index 2": func(w *world) { w.corrupt(w.base(6)) },
		".manifest is corrupt":      func(w *world) { w.corrupt(manifestOf(w.base(6))) },
		"may be wrong":              func(w *world) { w.baseOf(w.divergedAt(6)) },
	} {
		w := newWorld(t, 10)
		w.base(2)
		w.ship(3, 8, 10)
		addBase(w)
		w.requireRestores(latest, 10)
		require.Contains(t, w.messages.String(), warning)
		v := w.verify()
		require.Len(t, v.Problems, 1)
		require.ErrorContains(t, v.Problems[0], "/base/00000000000000000006-")
		require.Equal(t, w.states[10].Digest(), v.Ends[0].Digest)
	}
}

func TestRangeWithoutAUsableBaseNamesTheEarlierRange(t *testing.T) {
	w := newWorld(t, 10)
	first := w.base(2)
	w.ship(3, 4)
	w.corrupt(w.base(7))
	w.ship(8, 10)
	w.requireStopsAt(latest, 4, "is corrupt")
	w.corrupt(first)
	w.requireFails(toIndex(4), "No usable base precedes the target")
}

func TestRecordedDigestIsAnErrorUnlessRefuted(t *testing.T) {
	w := newWorld(t, 8)
	w.digestReport(7, w.states[7].Digest()) // 9
	w.putUpTo(12)
	w.base(1)
	w.ship(2, 4)
	wrong := w.shipWrongDigest(5, 6)
	w.requireStopsAt(latest, 4, wrong+" records digest 0000000000000001 at index 6", "--ignore-digests")
	w.lenient = true
	w.requireRestores(latest, 6)
	require.Contains(t, w.messages.String(), "warning: "+wrong)
	w.lenient = false

	w.shipAs(7, 9, nil)
	for _, index := range []uint64{6, 7, 9} {
		w.requireRestores(toIndex(index), index)
		require.Contains(t, w.messages.String(), "the digest at index 7 confirms the replay")
	}
	w.shipWrongDigest(10, 10)
	w.ship(10, 12)
	w.requireRestores(toIndex(10), 10)
	require.Contains(t, w.messages.String(), "the digest at index 12 confirms the replay")
	require.Empty(t, w.verify().Problems)
}

func TestClaimOutweighsTheDigestsOfOneNode(t *testing.T) {
	w := newWorld(t, 3)
	w.digestReport(3, w.states[3].Digest())
	w.putUpTo(7)
	w.digestReport(7, 1)
	w.base(1)
	w.ship(2, 6, 8)
	w.requireStopsAt(latest, 3, "a majority of the voters had digest 0000000000000001 at index 7")
	w.lenient = true
	w.requireRestores(latest, 8)
	require.Contains(t, w.messages.String(), "a majority of the voters")
}

func TestUnknownFeatureLevelStopsTheReplay(t *testing.T) {
	w := newWorld(t, 4)
	w.add(fsm.Entry{NewLevel: fsm.FeatureLevel + 1})
	w.base(1)
	w.ship(2, 5)
	w.requireStopsAt(latest, 4, fmt.Sprintf("entry 5 has feature level %d", fsm.FeatureLevel+1), "use a newer version")
}

// The messages repeat after some have expired and others were archived, so a wrong lookup changes
// the counter, and with it the digest.
func TestReplayArchivesAcrossLevelChanges(t *testing.T) {
	slow.Test(t)
	defer func(n uint64) { batchRecords = n }(batchRecords)
	batchRecords = 8
	w := newWorld(t, 2)
	for i := range 70 {
		if level := uint64(i/10 + 1); i%10 == 0 && 1 < level && level <= fsm.FeatureLevel {
			w.add(fsm.Entry{NewLevel: level})
		}
		w.run(process(i), process(i/2), process(max(0, i-15)))
	}
	w.base(5)
	w.corrupt(w.base(45)) // its messages reach the archive before the corruption is noticed
	w.base(60)
	w.ship(2, 20, 40, 55, w.last())
	for _, index := range []uint64{15, 35, 50, 59, w.last()} {
		s := w.requireRestores(toIndex(index), index)
		w.requireRestores(toRevision(s.Revision()), index)
		if held, _ := s.Inbox().Unarchived(); index > 30 {
			require.Less(t, held, 2*batchRecords)
			require.NotZero(t, s.Inbox().Extent().Len())
		}
		var got, want strings.Builder
		require.NoError(t, errors.Join(s.WriteSnapshot(&got), w.states[index].WriteSnapshot(&want)))
		require.Equal(t, want.String(), got.String())
	}
}

func TestHistoryWithSeveralKeysNeedsThemAll(t *testing.T) {
	old, _ := age.GenerateX25519Identity()
	current, _ := age.GenerateX25519Identity()
	w := newWorld(t, 9)
	w.base(1)
	w.ship(2, 3)
	w.recipients = []age.Recipient{old.Recipient()}
	w.base(4)
	w.ship(4, 6)
	w.recipients = []age.Recipient{current.Recipient()}
	w.ship(7, 9)
	w.requireFails(latest, "is encrypted; pass the file with its private key as --identity")
	for _, key := range []age.Identity{old, current} {
		w.keys = history.Keys{key}
		w.requireFails(latest, "is encrypted for another key")
	}
	w.keys = history.Keys{old}
	w.requireStopsAt(latest, 6, "Only if that key is lost")
	w.keys = history.Keys{current, old}
	w.requireRestores(latest, 9)
	require.Empty(t, w.verify().Problems)
}

func TestMissingKeySuggestsNoPointThatNeedsItToo(t *testing.T) {
	key, _ := age.GenerateX25519Identity()
	w := newWorld(t, 9)
	w.recipients = []age.Recipient{key.Recipient()}
	w.base(1)
	w.ship(2, 3, 6)
	w.base(9)
	for _, target := range []Target{toTime(at(5)), latest} {
		_, _, err := w.restore(t.Context(), target)
		require.ErrorContains(t, err, "--identity")
		require.NotContains(t, err.Error(), "--to-index")
	}
}

func TestVerifyContinuesAtTheNextBase(t *testing.T) {
	w := newWorld(t, 16)
	w.base(1)
	w.corrupt(w.ship(2, 3, 5))
	w.base(7)
	w.ship(6, 9)
	w.base(12)
	w.ship(13, 14)
	w.ship(16, 16)
	v := w.verify()
	require.Equal(t, []uint64{9, 14}, []uint64{v.Ends[0].Index, v.Ends[1].Index})
	require.Len(t, v.Problems, 3)
	require.ErrorContains(t, v.Problems[0], "cannot read entry 4")
	require.ErrorContains(t, v.Problems[1], "entry 10 is missing")
	require.ErrorContains(t, v.Problems[2], "entry 15 is missing")
}

func TestTransientStoreErrorsAreRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 9)
		w.base(1)
		segment := w.ship(2, 4, 6, 9)
		var mu sync.Mutex
		calls := map[storetest.Call]int{}
		w.store.SetHook(func(_ context.Context, call storetest.Call) error {
			mu.Lock()
			defer mu.Unlock()
			if calls[call]++; calls[call] == 1 {
				return objectstore.ErrUnreachable
			}
			return nil
		})
		w.requireRestores(latest, 9)

		w.store.SetHook(func(_ context.Context, call storetest.Call) error {
			return map[string]error{segment: objectstore.ErrUnreachable}[call.Name]
		})
		_, _, err := w.restore(t.Context(), latest)
		require.Equal(t, objectstore.ErrUnreachable, err, "an outage is no reason to give up entries")
		w.requireRestores(toIndex(6), 6)
	})
}

// breakingStore breaks each download after ten more bytes than the previous one.
type breakingStore struct {
	objectstore.Store
	limit int64
}

func (s *breakingStore) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	r, err := s.Store.Get(ctx, name)
	if s.limit += 10; s.limit > 100 {
		return r, err
	}
	return io.NopCloser(io.MultiReader(io.LimitReader(r, s.limit), iotest.ErrReader(io.ErrUnexpectedEOF))), err
}

func TestInterruptedDownloadResumes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory, content := storetest.NewMemory(), strings.Repeat("0123456", 30)
		require.NoError(t, memory.Put(t.Context(), "object", strings.NewReader(content)))
		r, err := (&retryingStore{Store: &breakingStore{Store: memory}}).Get(t.Context(), "object")
		require.NoError(t, err)
		require.NoError(t, iotest.TestReader(r, []byte(content)))
	})
}

func TestFetchingAheadIsConcurrentBoundedAndCancellable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 40)
		w.base(1)
		for i := uint64(2); i <= 40; i++ {
			w.ship(i, i)
		}
		started := make(chan string, 40)
		w.store.SetHook(func(ctx context.Context, call storetest.Call) error {
			if call.Op == storetest.Get && strings.Contains(call.Name, "/log/") {
				started <- call.Name
				<-ctx.Done()
			}
			return ctx.Err()
		})
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		_, _, err := w.restore(ctx, latest)
		require.ErrorIs(t, err, context.Canceled)
		require.Len(t, started, fetchRequests)
	})
}

func TestEachPhaseReportsItsProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 4)
		w.base(1)
		w.ship(2, 4)
		w.store.SetHook(func(context.Context, storetest.Call) error { time.Sleep(progress.Interval); return nil })
		w.requireRestores(latest, 4)
		require.Regexp(t, `listing cluster c1.*\nreading the base at index 1: .*\nreplaying the log: 1 of 3 entries`, w.messages.String())
	})
}

// A refresh changes the state without a revision, so a revision means the last state that has it.
func TestRefreshesAndKeptTTLsAreRestored(t *testing.T) {
	const hour = 3_600_000
	w := newWorld(t, 1)
	w.add(fsm.Entry{NewLevel: fsm.FeatureLevel})
	for _, op := range []fsm.Op{{Kind: fsm.Put}, {Kind: fsm.Refresh, TTL: hour}, {Kind: fsm.PutKeepTTL}, {Kind: fsm.Refresh, TTL: 2 * hour}} {
		op.Key = []byte("k")
		w.run(fsm.Command{Kind: op.Kind, Op: op}) // at index 3 to 6, one second apart
	}
	w.base(3)
	w.ship(4, 5, 6)
	requireTTL := func(want uint64, s *fsm.State) {
		kv, _ := s.Read([]byte("k"))
		require.Equal(t, want, kv.TTL)
	}
	for range 2 {
		requireTTL(hour, w.requireRestores(toRevision(1), 4))
		requireTTL(hour-1000, w.requireRestores(toIndex(5), 5))
		requireTTL(2*hour, w.requireRestores(latest, 6))
		require.Empty(t, w.verify().Problems)
		w.base(5) // The second round reads both operations' results from a base.
	}
}
