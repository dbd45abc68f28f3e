package nodetest

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestCallerThatLeavesABatchDoesNotSuspendBatching(t *testing.T) {
	withLeases(t, func(t *testing.T, f *inboxFixture, c *Consumer, spy *batchSpy) {
		b := shareBatch(c)
		ctx, cancel := context.WithCancel(t.Context())
		b.begin(t.Context(), "a")
		b.begin(ctx, "b")
		f.stopServing()
		synctest.Wait()
		cancel()
		time.Sleep(50 * time.Millisecond)
		f.serve()
		b.Wait()

		before := spy.begins.Load()
		b.begin(t.Context(), "c")
		b.begin(t.Context(), "d")
		b.Wait()
		require.Equal(t, before+2, spy.begins.Load())
	})
}

// beginOutage loses the first request with a Begin, and holds later requests until end is closed.
type beginOutage struct {
	started atomic.Bool
	end     chan struct{}
}

func (o *beginOutage) intercept(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string,
	open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
	ctx, cancel := context.WithCancel(ctx)
	s, err := open(ctx, d, cc, method, options...)
	return outageStream{s, o, cancel}, err
}

type outageStream struct {
	grpc.ClientStream
	outage *beginOutage
	cancel context.CancelFunc
}

func (s outageStream) SendMsg(m any) error {
	if s.outage.started.Load() {
		<-s.outage.end
		return s.ClientStream.SendMsg(m)
	}
	for _, r := range m.(*kvoncev1.SessionRequest).GetRequests() {
		if c := r.GetWrite().GetCommand(); c.GetProcessBatch() != nil || c.GetInbox().GetBegin() != nil {
			s.outage.started.Store(true)
			s.cancel()
			return context.Canceled
		}
	}
	return s.ClientStream.SendMsg(m)
}

func TestRepeatedBeginIsNotBlockedByItsOwnLostCall(t *testing.T) {
	for name, batched := range map[string]bool{"single": false, "batched": true} {
		t.Run(name, func(t *testing.T) {
			withInbox(t, func(t *testing.T, f *inboxFixture) {
				outage := &beginOutage{end: make(chan struct{})}
				client := f.connect(WithDialOptions(grpc.WithChainStreamInterceptor(outage.intercept)))
				defer testclient.DriverOf(client).Stop()
				c := client.Consumer("c", WithExternal(0))
				openConnection(t, c)
				b := &sharedBatch{consumer: c}
				if batched {
					b = shareBatch(c)
				}

				leaving := b.begin(within(t, 200*time.Millisecond), "m")
				staying := b.begin(t.Context(), "staying")
				time.Sleep(300 * time.Millisecond)
				synctest.Wait()
				require.Equal(t, Unknown, OutcomeOf(leaving.err))

				again := b.begin(t.Context(), "m")
				time.Sleep(100 * time.Millisecond)
				close(outage.end)
				b.Wait()
				require.NoError(t, staying.err)
				require.NoError(t, again.err)
			})
		})
	}
}
