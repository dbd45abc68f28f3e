package client

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRunHandlesMessagesOfOneEntityInArrivalOrder(t *testing.T) {
	t.Parallel()
	for mode, options := range allModes {
		t.Run(mode, func(t *testing.T) {
			withInbox(t, true, func(t *testing.T, f *inboxFixture) {
				source, orderKeys := newFakeSource(t), []string{"", "", "a", "a", "b"}
				for i := range uint64(20) {
					source.publish(fmt.Sprint(i, "-"), 1,
						Envelope{OrderKey: orderKeys[i%5], Message: Message{Entity: "a", Sequence: i + 1}})
				}
				runUntilEmpty(t, f.Consumer("c", options...), source, func(ctx context.Context, w *Work) ([]byte, error) {
					<-time.After(time.Duration(30-w.Message.Sequence) * time.Millisecond)
					return countMessage(ctx, w)
				})
				require.Equal(t, "20", f.value("count"))
				require.Empty(t, source.keys("dead"))
			})
		})
	}
}

func TestRunReleasesRevokedMessageWhileItsEntityIsBusy(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		partition, revoke := context.WithCancel(t.Context())
		m := Message{Entity: "a"}
		f.publish("first", 1, Envelope{Message: m})
		f.publish("revoked", 2, Envelope{Message: m, OrderKey: "k", Ownership: partition})
		f.publish("last", 1, Envelope{Message: m})
		f.publish("unrelated", 1, Envelope{Message: Message{Entity: "b"}, OrderKey: "a"})
		f.start(attemptsTake(time.Minute, attemptSucceeded))
		revoke()
		f.advance(time.Second)
		require.Equal(t, []string{"revoked0", "revoked1"}, f.keys("release"))
		require.ElementsMatch(t, []string{"first0", "unrelated0"}, f.keys("attempt"))
		f.advance(2 * time.Minute)
		require.Contains(t, f.keys("ack"), "last0")
	})
}
