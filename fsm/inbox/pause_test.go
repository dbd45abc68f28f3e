package inbox

import (
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// A consumer is paused if and only if the most recent pause or resume call that applies to it was a
// pause. Other calls never pause or resume a consumer.
func TestLastPauseOrResumeWins(t *testing.T) {
	slow.Property(t)
	names := []string{"a", "b", "c"}
	rapid.Check(t, func(t *rapid.T) {
		b, paused := New(), map[string]bool{}
		for range 30 {
			c := Call{Kind: rapid.SampledFrom([]Kind{Pause, Resume, PauseAll, ResumeAll, SetConsumer, Process}).Draw(t, "kind")}
			if c.Kind.namesConsumer() {
				c.Name = rapid.SampledFrom(names).Draw(t, "consumer")
			}
			if c.Kind.namesMessage() {
				c.Message = "m"
			}
			view, stored := b.Copy(), records(b)
			d, _ := apply(b, Moment{}, testLimits(), &c, effect{})
			require.Equal(t, c.Kind == Process && paused[c.Name], d.Problem != nil)
			require.Equal(t, stored, records(view), "the call changed a copy")
			removeDue(b, MaxTime, rollDie(t, 2, "expiry"))
			checkInvariants(t, b)
			b = reload(t, b)
			for _, name := range names {
				if c.Kind.changesPause() && (c.Name == "" || c.Name == name) {
					paused[name] = c.Kind == Pause || c.Kind == PauseAll
				}
				require.Equal(t, paused[name], b.Paused(ConsumerKey{ScopeUser, name}), name)
				require.False(t, b.Paused(ConsumerKey{ScopeHTTP, name}))
			}
		}
	})
}
