package nodetest

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
)

func TestRunDeadLettersMessagesWithoutSequence(t *testing.T) {
	for mode, options := range allModes {
		withInbox(t, func(t *testing.T, f *inboxFixture) {
			c, source := f.Consumer("c", options...), sourcetest.New(t)
			for i := range 21 { // The last one is a duplicate of the first.
				source.Publish(fmt.Sprint(i%20, "-"), 1, Envelope{Message: Message{Entity: "e"}})
			}
			runUntilEmpty(t, c, source, countMessage)
			require.Equal(t, "1", f.value("count"), mode)
			require.Len(t, source.Keys("dead"), 19, mode)

			replay := func(step uint64) ReplayReport {
				letters := sourcetest.NewTarget(t)
				for i := uint64(1); i < 20; i++ {
					letters.Publish(fmt.Sprint(i, "-"), 1,
						Envelope{Copy: copyFor("c").Copy, Message: Message{Entity: "e", Sequence: i * step}})
				}
				report, err := c.Replay(t.Context(), letters, countMessage)
				require.NoError(t, err)
				return report
			}
			require.Equal(t, 19, replay(0).Skipped[SkipInvalid], mode)
			require.Equal(t, 19, replay(1).Applied, mode)
			require.Equal(t, "20", f.value("count"), mode)

			for _, sequence := range []uint64{0, 19} {
				m := Message{Key: fmt.Sprint("late", sequence), Entity: "e", Sequence: sequence}
				out := handleOnce(t.Context(), c, m, countMessage)
				require.ErrorIs(t, out.err, ErrStale, mode)
				require.True(t, out.acked, mode)
			}
		})
	}
}

func TestMessageWithoutSequenceIsDeadLetteredIfOvertakenDuringItsLease(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, m := f.Consumer("c", WithLease(shortLease)), Message{Key: "slow", Entity: "e"}
		overtake := func() { handleOnce(t.Context(), c, Message{Key: "fast", Entity: "e"}, countMessage) }
		require.ErrorIs(t, handleOnce(t.Context(), c, m, preceded(overtake, countMessage)).dead, ErrInvalid)
		m.Sequence = 1
		require.NoError(t, handleOnce(t.Context(), c, m, countMessage).err)
		require.Equal(t, "2", f.value("count"))
	})
}
