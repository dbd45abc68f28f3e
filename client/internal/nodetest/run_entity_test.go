package nodetest

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
)

func TestRunHandlesMessagesOfOneEntityInArrivalOrder(t *testing.T) {
	t.Parallel()
	for mode, options := range allModes {
		t.Run(mode, func(t *testing.T) {
			withInbox(t, func(t *testing.T, f *inboxFixture) {
				source, orderKeys := sourcetest.New(t), []string{"", "", "a", "a", "b"}
				for i := range uint64(20) {
					source.Publish(fmt.Sprint(i, "-"), 1,
						Envelope{OrderKey: orderKeys[i%5], Message: Message{Entity: "a", Sequence: i + 1}})
				}
				runUntilEmpty(t, f.Consumer("c", options...), source, func(ctx context.Context, w *Work) ([]byte, error) {
					<-time.After(time.Duration(30-w.Message.Sequence) * time.Millisecond)
					return countMessage(ctx, w)
				})
				require.Equal(t, "20", f.value("count"))
				require.Empty(t, source.Keys("dead"))
			})
		})
	}
}
