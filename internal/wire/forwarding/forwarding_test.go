package forwarding

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// pipe is one end of a stream without buffers.
type pipe struct {
	ctx     context.Context
	in, out chan *kvoncev1.CallFrame
}

func (p pipe) Send(f *kvoncev1.CallFrame) error {
	select {
	case p.out <- f:
		return nil
	case <-p.ctx.Done():
		return context.Cause(p.ctx)
	}
}

func (p pipe) Recv() (*kvoncev1.CallFrame, error) {
	select {
	case f := <-p.in:
		return f, nil
	case <-p.ctx.Done():
		return nil, context.Cause(p.ctx)
	}
}

func pipes(ctx context.Context) (follower, leader pipe) {
	a, b := make(chan *kvoncev1.CallFrame), make(chan *kvoncev1.CallFrame)
	return pipe{ctx, a, b}, pipe{ctx, b, a}
}

// echo responds with the value of each put, and records the order of the requests.
type echo struct {
	started []uint64
	account budget.Account
}

func (e *echo) Start(m *kvoncev1.CallForRequest, reply func(*kvoncev1.Response)) {
	e.started = append(e.started, m.GetClientId())
	value := m.GetRequest().GetUnregistered().GetPut().GetValue()
	reply(&kvoncev1.Response{Index: m.GetClientId(), Outcome: kvoncev1.Outcome_APPLIED, Message: string(value)})
}

func (e *echo) Account(*kvoncev1.Caller) budget.Account { return e.account }

func put(id uint64, size int) *kvoncev1.CallForRequest {
	command := &kvoncev1.Command{Kind: &kvoncev1.Command_Put{Put: &kvoncev1.Put{Value: make([]byte, size)}}}
	return &kvoncev1.CallForRequest{ClientId: id, Request: &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: command}}}
}

type result struct {
	response *kvoncev1.Response
	err      error
}

func send(l *Link, m *kvoncev1.CallForRequest) <-chan result {
	out := make(chan result, 1)
	l.Send(m, func(r *kvoncev1.Response, err error) {
		out <- result{r, err}
		close(out) // a second reply panics
	})
	return out
}

func TestRequestsStartInOrderAndKeepalivesFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link, handler := NewLink(t.Context()), &echo{}
		var results []<-chan result
		want := []uint64{0}
		for id := uint64(1); id <= 300; id++ {
			results, want = append(results, send(link, put(id, int(id%3)*frameBytes/2))), append(want, id)
		}
		keepalive := send(link, &kvoncev1.CallForRequest{Request: &kvoncev1.Request{Kind: &kvoncev1.Request_Touch{Touch: &kvoncev1.Touch{}}}})
		follower, leader := pipes(t.Context())
		go func() { _ = Serve(t.Context(), leader, handler) }()
		go link.Run(func(context.Context) (Stream, error) { return follower, nil })
		require.NoError(t, (<-keepalive).err)
		for i, r := range results {
			require.EqualValues(t, i+1, (<-r).response.GetIndex())
		}
		require.Equal(t, want, handler.started)
	})
}

func TestOnlyUnsentRequestsAreReportedAsUnsent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, breakStream := context.WithCancelCause(t.Context())
		follower, leader := pipes(ctx)
		link := NewLink(t.Context())
		go link.Run(func(context.Context) (Stream, error) { return follower, nil })
		require.NoError(t, leader.Send(&kvoncev1.CallFrame{}))
		received := send(link, put(1, frameBytes))
		_, err := leader.Recv()
		require.NoError(t, err)
		sending, queued := send(link, put(2, frameBytes)), send(link, put(3, frameBytes))
		synctest.Wait()
		// This code would prove that nothing was executed, had it come before the first frame.
		breakStream(status.Error(codes.Unimplemented, "reset"))

		for _, r := range []result{<-received, <-sending} {
			require.Error(t, r.err)
			require.NotErrorIs(t, r.err, ErrNotSent)
			require.Equal(t, codes.Unknown, status.Code(r.err))
		}
		require.ErrorIs(t, (<-queued).err, ErrNotSent)
		require.ErrorIs(t, (<-send(link, put(4, 0))).err, ErrNotSent)
		require.True(t, link.Failed())
	})
}

func TestNothingIsSentBeforeTheLeaderAcceptsTheStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, reject := context.WithCancelCause(t.Context())
		follower, leader := pipes(ctx)
		link := NewLink(t.Context())
		go link.Run(func(context.Context) (Stream, error) { return follower, nil })
		waiting := send(link, put(1, 0))
		time.AfterFunc(time.Second, func() { reject(status.Error(codes.Unimplemented, "unknown service")) })
		_, err := leader.Recv()
		require.Error(t, err)
		err = (<-waiting).err
		require.ErrorIs(t, err, ErrNotSent)
		require.Equal(t, codes.Unimplemented, status.Code(err))
	})
}

func TestOversizedMessagesSpareTheStream(t *testing.T) {
	link := NewLink(t.Context())
	require.ErrorIs(t, (<-send(link, put(1, MaxBytes))).err, ErrTooLarge)
	require.False(t, link.Failed())

	large := &kvoncev1.ReadResult{Kvs: []*kvoncev1.KeyValue{{Value: make([]byte, MaxBytes)}}}
	r := newResponse(1, &kvoncev1.Response{Outcome: kvoncev1.Outcome_APPLIED, Result: &kvoncev1.Response_Read{Read: large}})
	require.Less(t, r.size, unchargedBytes)
	require.Equal(t, "ANSWER_GONE APPLIED", fmt.Sprint(r.message.GetCode(), r.message.GetOutcome()))
}

func TestUnreadResponsesAreChargedUntilTheFollowerIsEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := budget.NewPool("responses", 1<<20)
		account := pool.For(budget.User{Name: "app"})
		ctx, endStream := context.WithCancel(t.Context())
		follower, leader := pipes(ctx)
		var served error
		go func() { served = Serve(ctx, leader, &echo{account: account}); endStream() }()
		_, err := follower.Recv()
		require.NoError(t, err)
		for tag := range uint64(4) {
			message, err := put(tag, 1<<19).MarshalVT()
			require.NoError(t, err)
			require.NoError(t, follower.Send(&kvoncev1.CallFrame{Calls: []*kvoncev1.MultiplexedCall{{Tag: tag, Message: message}}}))
		}
		time.Sleep(time.Minute)
		require.False(t, account.MayIncur())
		<-ctx.Done()
		require.True(t, errors.Is(served, errSlowReader))
		synctest.Wait()
		require.Zero(t, pool.Stats().Used)
	})
}
