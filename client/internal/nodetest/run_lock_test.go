package nodetest

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestRunRerunsAHandlerWhoseLockWasLost(t *testing.T) {
	t.Parallel()
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		stale := f.mustLock(f.Client)
		current := f.relock(stale)
		for name, options := range allModes {
			source := sourcetest.New(t)
			source.Publish("m", 1, Envelope{})
			var runs atomic.Int32
			consumer := f.Consumer(name, append([]ConsumerOption{WithMaxAttempts(1)}, options...)...)
			runUntilEmpty(t, consumer, source, func(_ context.Context, w *Work) ([]byte, error) {
				l := current
				if runs.Add(1) <= 2 {
					l = stale
				}
				w.Txn.Then(OpCheckLock(l.Key()), OpIncrement(name, 1))
				return nil, nil
			})
			if name == "no window" { // The external side effect must not be repeated.
				require.EqualValues(t, 1, runs.Load())
				require.Equal(t, []string{"m0"}, source.Keys("dead"))
				require.Empty(t, f.value(name))
				continue
			}
			require.EqualValues(t, 3, runs.Load(), name)
			require.Empty(t, source.Keys("dead"), "a lost lock does not count as a failure of the message")
			require.Equal(t, "1", f.value(name))
		}
		require.Contains(t, f.log.String(), "LOCK_LOST")
	})
}

// futureCodeStream replaces LOCK_LOST with a code that this client does not know.
type futureCodeStream struct {
	grpc.ClientStream
	outcome func() kvoncev1.Outcome
}

func (s futureCodeStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	frame, _ := m.(*kvoncev1.SessionResponse)
	for _, r := range frame.GetResponses() {
		if r.GetCode() == kvoncev1.Code_LOCK_LOST {
			r.Code, r.Outcome = 1000, s.outcome()
		}
	}
	return err
}

func TestRunReportsAndLimitsRetriesOfAnUnknownCode(t *testing.T) {
	t.Parallel()
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		var responses, runs atomic.Int32
		outcome := func() kvoncev1.Outcome {
			if responses.Add(1) == 1 {
				return kvoncev1.Outcome_REFUSED
			}
			return kvoncev1.Outcome_NOT_APPLIED
		}
		c := f.another(WithDialOptions(grpc.WithStreamInterceptor(func(ctx context.Context, d *grpc.StreamDesc,
			conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
			stream, err := open(ctx, d, conn, method, options...)
			return futureCodeStream{stream, outcome}, err
		})))
		source := sourcetest.New(t)
		source.Publish("m", 1, Envelope{})
		runUntilEmpty(t, c.Consumer("c", WithMaxAttempts(2)), source, preceded(func() { runs.Add(1) }, applying(OpCheckLock("job#1"))))
		require.EqualValues(t, 2, runs.Load())
		require.Equal(t, []string{"m0"}, source.Keys("dead"))
		require.Contains(t, f.log.String(), "unknown error code")
	})
}
