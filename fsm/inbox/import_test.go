package inbox

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// exportAll reads one item at a time, to exercise every cursor.
func exportAll(b *Inbox) (items [][]byte) {
	for after, more := (ExportCursor{}), true; more; {
		more = false
		b.Export(sampleConsumer, MaxTime, after, func(item Item, at ExportCursor) bool {
			items, after, more = append(items, item.Append(nil)), at, true
			return false
		})
	}
	return items
}

func importAll(t *testing.T, b *Inbox, now uint64, lim *Limits, items ...[]byte) (statuses []ImportStatus) {
	for _, encoded := range items {
		item, err := DecodeItem(encoded)
		require.NoError(t, err)
		statuses = append(statuses, b.Import(Moment{Time: now, Index: 1}, lim, item))
	}
	return statuses
}

func bareKey(key string) []byte {
	return Item{Record: &Record{Key: Key{sampleConsumer, key}, State: Completed, Succeeded: true, AnyFingerprint: true}}.Append(nil)
}

func currentLimits() *Limits {
	lim := testLimits()
	lim.TrackFailures, lim.TrackLeases = true, true
	return lim
}

// possibleCalls returns what workers and operators can do with a key. The first few are deliveries.
func possibleCalls(b *Inbox, key, content string, sequence uint64) []Call {
	k, fence := Key{sampleConsumer, key}, uint64(1)
	if r, ok := b.Get(k); ok {
		fence = max(1, r.Fence)
	}
	calls := []Call{
		{Kind: Process, Fingerprint: content, Result: []byte(key), Entity: "e", Sequence: sequence},
		{Kind: Begin, Fingerprint: content, Owner: [16]byte{byte(1 + sequence)}, Alone: true},
		{Kind: Begin, Fingerprint: content, Owner: [16]byte{byte(1 + sequence)}, External: true},
		{Kind: Retry, Fingerprint: content},
		{Kind: RetryCorrected, Fingerprint: "x", NewFingerprint: "y"},
		{Kind: Redrive, Fingerprint: content, NewMessage: "copy", RedriveKey: fmt.Sprint(sequence)},
		{Kind: Stop}, {Kind: Unstop}, {Kind: Resolve, Verdict: Verdict(1 + sequence%3)},
		{Kind: Abandon, Fence: fence, GiveUp: true, Reason: "bug"}, {Kind: Abandon, Fence: fence, GiveUp: true, NotSent: true},
		{Kind: Release, Fence: fence, Reason: "timeout"}, {Kind: Discard, Fingerprint: content},
	}
	for i := range calls {
		calls[i].Key = k
	}
	return calls
}

func TestImportedInboxDecidesLikeItsSource(t *testing.T) {
	lim, seen, keys, contents := currentLimits(), map[Status]bool{}, []string{"m", "n"}, []string{"x", "x", "y"}
	for seed := range uint64(500) {
		source, target, random, now := New(), New(), rand.New(rand.NewPCG(seed, 0)), uint64(0)
		for range 1 + random.IntN(80) {
			calls := possibleCalls(source, keys[random.IntN(2)], contents[random.IntN(3)], random.Uint64N(3))
			apply(source, Moment{Time: now}, lim, &calls[random.IntN(len(calls))], effect{response: "ok"})
			now += []uint64{0, 0, 0, 0, 5, 5, 20, 400}[random.IntN(8)]
			removeDue(source, now, 10)
		}
		now += lim.Lease
		items := exportAll(source)
		require.Subset(t, []ImportStatus{Imported, ImportFound}, importAll(t, target, 7, lim, items...), "seed %d", seed)
		require.Subset(t, []ImportStatus{ImportFound}, importAll(t, target, 8, lim, items...), "seed %d", seed)
		checkInvariants(t, target)
		target = reload(t, target)
		for i := range 12 {
			for _, c := range possibleCalls(source, keys[i%2], contents[1+i/2%2], uint64(i/4))[:6] {
				c.Owner[1] = c.Owner[0] // a new worker
				want, got := source.Decide(Moment{Time: now}, lim, &c), target.Decide(Moment{Time: 8}, lim, &c)
				if r, ok := source.Get(c.Key); ok && r.State == Completed && got.Problem != nil && got.Problem.Code == NotFound {
					continue // The dead letter of a completed message is left out.
				}
				require.Equal(t, essenceOf(want), essenceOf(got), "seed %d: %+v", seed, c)
				seen[want.Response.Status] = true
			}
		}
	}
	for _, s := range []Status{Processed, Duplicate, Conflict, InProgressMessage, StaleMessage, UncertainMessage, DeadMessage, Changed} {
		require.True(t, seen[s], statusNames[s])
	}
}

func essenceOf(d Decision) []any {
	a := d.Response
	return []any{d.Problem, d.Stored, d.Succeeded, a.Status, a.Result, a.Stopped, a.Attempts, a.Failures, a.Crashes, a.LostGrants}
}

// The first import stands for the cut-over, and later ones for a script that someone runs again.
func TestRepeatedImportNeverRepeatsAnEffect(t *testing.T) {
	for seed := range uint64(300) {
		w := &retryWorld{b: New(), lim: currentLimits(), seen: map[string]int{}, effects: map[string]int{}}
		random := rand.New(rand.NewPCG(seed, 0))
		for range 1 + random.IntN(8) {
			w.apply(t, w.draw(random))
		}
		items := exportAll(w.b)
		w.b = New()
		for range 40 {
			importAll(t, w.b, w.now, w.lim, items...)
			if c := w.draw(random); c.Kind != Discard { // A discard erases the evidence of a redrive.
				w.apply(t, c)
			}
			require.LessOrEqual(t, max(w.effects["x"], w.effects["y"]), 1, "seed %d", seed)
			w.now += random.Uint64N(5)
		}
	}
}

func TestImportReportsKeysInOtherStatesAndKeepsThem(t *testing.T) {
	begin, reject := Call{Kind: Begin, Fingerprint: "x", Owner: [16]byte{1}}, Call{Kind: Abandon, Fence: 1, GiveUp: true}
	for name, x := range map[string]struct {
		calls []Call
		now   uint64
		want  ImportStatus
	}{
		"completed":        {[]Call{{Kind: Process, Fingerprint: "x"}}, 1, ImportFound},
		"running":          {[]Call{begin}, 1, ImportUnfinished},
		"released":         {[]Call{begin, {Kind: Abandon, Fence: 1}}, 1, ImportUnfinished},
		"uncertain":        {[]Call{{Kind: Begin, Owner: begin.Owner, External: true}}, 5000, ImportUnfinished},
		"stopped":          {[]Call{{Kind: Stop}}, 1, ImportStopped},
		"dead":             {[]Call{begin, reject}, 1, ImportDead},
		"only dead letter": {[]Call{begin, reject}, 5000, ImportDead},
	} {
		b, lim := New(), currentLimits()
		for _, c := range x.calls {
			c.Key = Key{sampleConsumer, "m"}
			apply(b, Moment{}, lim, &c, effect{})
		}
		removeDue(b, x.now, 10)
		before := b.Digest()
		require.Equal(t, []ImportStatus{x.want}, importAll(t, b, x.now, lim, bareKey("m")), name)
		require.Equal(t, before, b.Digest(), name)
	}
}

func TestImportOnlyRaisesEntitiesAndRespectsShares(t *testing.T) {
	b, lim := New(), currentLimits()
	lim.Entities, lim.Shares = 8, true
	entity := func(name int, sequence uint64) []byte {
		return Item{Entity: &Entity{ConsumerKey: sampleConsumer, Entity: fmt.Sprint(name), Sequence: sequence}}.Append(nil)
	}
	for i := range 7 {
		require.Equal(t, []ImportStatus{Imported}, importAll(t, b, 0, lim, entity(i, 5)))
	}
	require.Equal(t, []ImportStatus{ImportFull, Imported, ImportFound}, importAll(t, b, 0, lim, entity(7, 1), entity(0, 9), entity(0, 6)))
	e, _ := reload(t, b).findEntity(sampleConsumer, "0")
	require.EqualValues(t, 9, e.Sequence)
}

func TestSnapshotKeepsTheSizeOfAnImportedRejection(t *testing.T) {
	source, target, lim, key := New(), New(), currentLimits(), Key{sampleConsumer, "m"}
	apply(source, Moment{}, lim, &Call{Kind: Stop, Key: key}, effect{})
	apply(source, Moment{}, lim, &Call{Kind: Resolve, Key: key, Verdict: GivenUp, Reason: "fraud"}, effect{})
	importAll(t, target, 0, lim, exportAll(source)...)
	apply(target, Moment{}, lim, &Call{Kind: Process, Key: key, Fingerprint: "x"}, effect{})
	require.Equal(t, target.Bytes(), reload(t, target).Bytes())
}

func TestClosedDeadLetterConflictsWithARetriedOne(t *testing.T) {
	retried := DeadLetter{Key: Key{sampleConsumer, "m"}, Count: 1, Reason: ReasonRejected, Retried: true}
	closed := DeadLetter{Key: retried.Key, Count: 1, Reason: ReasonResolved}
	require.Equal(t, []ImportStatus{Imported, ImportConflict},
		importAll(t, New(), 0, currentLimits(), Item{Letter: &retried}.Append(nil), Item{Letter: &closed}.Append(nil)))
}

func TestRedrivenMessageCanReturnAsStale(t *testing.T) {
	b, lim, key := New(), currentLimits(), Key{sampleConsumer, "m"}
	stale := Item{Record: &Record{Key: key, State: Stale}}.Append(nil)
	apply(b, Moment{}, lim, &Call{Kind: Begin, Key: key, Owner: [16]byte{1}}, effect{})
	apply(b, Moment{}, lim, &Call{Kind: Abandon, Key: key, Fence: 1, GiveUp: true}, effect{})
	require.Equal(t, []ImportStatus{ImportDead}, importAll(t, b, 0, lim, stale))
	apply(b, Moment{Time: 500}, lim, &Call{Kind: Redrive, Key: key, NewMessage: "n", RedriveKey: "r"}, effect{})
	require.Equal(t, []ImportStatus{ImportFound}, importAll(t, b, 500, lim, stale))
	removeDue(b, lim.Retention, 10)
	require.Equal(t, []ImportStatus{Imported}, importAll(t, b, lim.Retention, lim, stale))
}

func TestRetentionStartsAtTheImport(t *testing.T) {
	b, lim := New(), currentLimits()
	importAll(t, b, 5000, lim, bareKey("m"))
	require.Zero(t, b.ScopeUsage(ScopeUser).RecordTime, "an import must not raise the projected usage")
	require.Zero(t, removeDue(b, 5000+lim.Retention-1, 10))
	require.Equal(t, 1, removeDue(b, 5000+lim.Retention, 10))
	require.Zero(t, b.Digest())
}

// A node must be able to load its own snapshot, whatever it has imported.
func FuzzImportedItem(f *testing.F) {
	for _, item := range []Item{{Record: sampleRecord()}, {Entity: sampleEntity()}, {Letter: sampleLetter()}, {Stop: sampleStop()}} {
		f.Add(item.Append(nil))
	}
	f.Add(bareKey("m"))
	f.Fuzz(func(t *testing.T, encoded []byte) {
		if item, err := DecodeItem(encoded); err == nil {
			b := New()
			b.Import(Moment{Time: 1, Index: 1}, currentLimits(), item)
			require.Equal(t, b.Digest(), reload(t, b).Digest())
		}
	})
}
