package inbox

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// Once an operator has admitted y in place of x, the two are one message. Together they take effect
// at most once, whatever workers and operators do next, and even after the key's record expires.
func TestCorrectedMessageTakesEffectOnce(t *testing.T) {
	seen, key := map[string]int{}, Key{sampleConsumer, "m"}
	for seed := range uint64(100) {
		w := &retryWorld{b: New(), lim: testLimits(), seen: seen, effects: map[string]int{}}
		w.lim.TrackFailures, w.lim.TrackLeases = true, true
		w.apply(t, &Call{Kind: Begin, Key: key, Fingerprint: "x", Owner: [16]byte{1}})
		w.apply(t, &Call{Kind: Abandon, Key: key, Fence: 1, GiveUp: true})
		if seed%2 == 0 {
			w.apply(t, &Call{Kind: Process, Key: key, Fingerprint: "y"})
		}
		w.apply(t, &Call{Kind: RetryCorrected, Key: key, Fingerprint: "x", NewFingerprint: "y"})
		random, contents := rand.New(rand.NewPCG(seed, 0)), []string{"x", "y"}
		for range 30 {
			if w.effects["y"] > 0 && !w.remembers(key, "y") {
				contents = contents[:1] // after its retention, a duplicate of y cannot be recognized
			}
			c := w.drawAfterCorrection(random, key, contents[random.IntN(len(contents))])
			w.apply(t, &c)
			require.Zero(t, w.effects["x"], "seed %d", seed)
			require.LessOrEqual(t, w.effects["y"], 1, "seed %d", seed)
			w.now += []uint64{0, 0, 5, 5, 5, 20, 2000}[random.IntN(7)]
			removeDue(w.b, w.now, 10)
		}
		checkInvariants(t, w.b)
		require.Equal(t, w.b.Digest(), reload(t, w.b).Digest())
	}
	for _, want := range []string{"completed after a retry", DetailReplaced, DetailRetried} {
		require.NotZero(t, seen[want], "the calls never led to %q", want)
	}
}

func (w *retryWorld) remembers(key Key, content string) bool {
	r, recorded := w.b.Get(key)
	_, lettered := w.b.DeadLetter(key, content)
	return lettered || (recorded && r.Fingerprint == content)
}

func (w *retryWorld) drawAfterCorrection(random *rand.Rand, key Key, content string) Call {
	fence := w.b.Fence()
	if r, ok := w.b.Get(key); ok {
		fence = max(1, r.Fence)
	}
	choices := []Call{
		{Kind: Begin, Fingerprint: content, Owner: [16]byte{1}},
		{Kind: Process, Fingerprint: content},
		{Kind: Complete, Fence: fence},
		{Kind: Abandon, Fence: fence, GiveUp: true},
		{Kind: Retry, Fingerprint: content},
		{Kind: RetryCorrected, Fingerprint: "y", NewFingerprint: "x"},
		{Kind: Redrive, Fingerprint: content, NewMessage: "copy", RedriveKey: fmt.Sprint(random.Uint64())},
		{Kind: Stop},
		{Kind: Unstop},
		{Kind: Resolve, Verdict: GivenUp},
	}
	c := choices[random.IntN(len(choices))]
	c.Key = key
	return c
}
