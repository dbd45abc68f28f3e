package nodetest

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

// Unlike the tests that use shareBatch, these leave the combiner as an application gets it.

// overlappingHandles describes calls of Handle that all wait for the cluster at the same time.
type overlappingHandles struct {
	calls int
	// staggered makes each handler return only when the earlier calls are blocked. Otherwise all
	// handlers return at once.
	staggered    bool
	withEntities bool
}

// run requires that each call gets its own result, and returns the counts of their requests.
func (o overlappingHandles) run(t *testing.T) (spy *batchSpy) {
	// On one CPU, a yield runs the other handlers, however the operating system schedules threads.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		var c *Consumer
		c, spy = f.spiedConsumer()
		defer spy.stopClient()
		f.stopServing()
		var calls sync.WaitGroup
		release, results := make(chan struct{}), make([]*handled, o.calls)
		for i := range results {
			calls.Go(func() { results[i] = o.handle(t.Context(), c, fmt.Sprint(i), release) })
			synctest.Wait()
		}
		close(release)
		synctest.Wait()
		f.serve()
		calls.Wait()
		for i, h := range results {
			f.requireProcessed(fmt.Sprint(i), h)
		}
	})
	return spy
}

func (o overlappingHandles) handle(ctx context.Context, c *Consumer, key string, release <-chan struct{}) *handled {
	m := Message{Key: key}
	if o.withEntities {
		m.Entity, m.Sequence = key, 1
	}
	return handleOnce(ctx, c, m, func(_ context.Context, w *Work) ([]byte, error) {
		if !o.staggered {
			<-release
		}
		w.Txn.Then(OpIncrement(key, 1))
		return []byte(key), nil
	})
}

func TestHandleGroupsHandlersThatReturnTogether(t *testing.T) {
	const calls = 100
	spy := overlappingHandles{calls: calls}.run(t)
	require.EqualValues(t, calls, spy.singles.Load()+spy.batched.Load(), "each message is sent once")
	require.Less(t, spy.singles.Load()+spy.batches.Load(), int64(calls/2), "the number of requests")
}

func TestHandleSendsOtherResultsSingly(t *testing.T) {
	for name, handles := range map[string]overlappingHandles{
		"few calls":                    {calls: maxSingleHandles},
		"handlers that return in turn": {calls: 3 * maxSingleHandles, staggered: true},
		"messages with entities":       {calls: 3 * maxSingleHandles, withEntities: true},
	} {
		t.Run(name, func(t *testing.T) {
			spy := handles.run(t)
			require.Zero(t, spy.batches.Load())
			require.EqualValues(t, handles.calls, spy.singles.Load())
		})
	}
}
