package inbox

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// Workers and operators make random calls for two messages that share a key. Each message must take
// effect at most once. A redrive counts as the message's effect, because it republishes the message
// under a new key.
func TestRetriedMessagesTakeEffectOnce(t *testing.T) {
	seen := map[string]int{}
	for seed := range uint64(400) {
		w := &retryWorld{b: New(), lim: testLimits(), seen: seen, effects: map[string]int{}}
		w.lim.TrackFailures = true
		random := rand.New(rand.NewPCG(seed, 0))
		for range 60 {
			w.apply(t, w.draw(random))
			require.LessOrEqual(t, max(w.effects["x"], w.effects["y"]), 1, "seed %d", seed)
			w.now += random.Uint64N(5)
			removeDue(w.b, w.now, 10)
		}
		checkInvariants(t, w.b)
		require.Equal(t, w.b.Digest(), reload(t, w.b).Digest())
	}
	for _, want := range []string{"completed after a retry", DetailRedriven, DetailRetried, DetailNotRejected} {
		require.NotZero(t, seen[want], "the calls never led to %q", want)
	}
}

type retryWorld struct {
	b       *Inbox
	lim     *Limits
	now     uint64
	effects map[string]int // by fingerprint
	seen    map[string]int
}

func (w *retryWorld) draw(random *rand.Rand) *Call {
	content := []string{"x", "x", "x", "y"}[random.IntN(4)]
	fence := max(1, w.b.Fence())
	begin := Call{Kind: Begin, Fingerprint: content, Owner: [16]byte{1}}
	reject := Call{Kind: Abandon, Fence: fence, GiveUp: true, Reason: "bug"}
	choices := []Call{begin, begin, reject, reject,
		{Kind: Process, Fingerprint: content},
		{Kind: Complete, Fence: fence},
		{Kind: Release, Fence: fence, Reason: "timeout"},
		{Kind: Retry, Fingerprint: content},
		{Kind: Redrive, Fingerprint: content, NewMessage: "copy", RedriveKey: fmt.Sprint(random.Uint64())},
	}
	c := choices[random.IntN(len(choices))]
	c.Key = Key{sampleConsumer, "m"}
	// Each delivery of a conflicting message recreates its dead letter, so discarding that dead
	// letter would allow a second redrive. Discard only the dead letter of the message that holds
	// the key.
	if r, ok := w.b.Get(c.Key); ok && random.IntN(15) == 0 {
		return &Call{Kind: Discard, Key: c.Key, Fingerprint: r.Fingerprint}
	}
	return &c
}

func (w *retryWorld) apply(t *testing.T, c *Call) {
	before, _ := w.b.Get(c.Key)
	retried := w.b.retried > 0
	d, ran := apply(w.b, Moment{Time: w.now}, w.lim, c, effect{})
	after, _ := w.b.Get(c.Key)
	if before != nil && before.State == Completed {
		require.Same(t, before, after, "%+v updated a completed record", c)
	}
	switch {
	case d.Problem != nil:
		w.seen[d.Problem.Detail]++
	case c.Kind == Redrive:
		w.effects[c.Fingerprint]++
	case ran:
		w.effects[after.Fingerprint]++
		if retried {
			w.seen["completed after a retry"]++
		}
	}
}
