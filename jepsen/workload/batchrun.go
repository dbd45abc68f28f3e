package workload

import (
	"context"
	"sync/atomic"

	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// consume runs a consumer until it has acknowledged the given messages, and records the call.
func (s *batchSender) consume(ctx context.Context, c *client.Client, all []history.Delivery) {
	op := s.begin(history.Consume, all)
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	var acknowledged atomic.Int64
	var source listSource
	for i, d := range all {
		source = append(source, consume.Envelope{Message: messageOf(d), Settler: onAck(func() {
			all[i].Outcome = history.Applied
			if acknowledged.Add(1) == int64(len(all)) {
				cancel()
			}
		})})
	}
	consumer := c.Consumer(batchConsumer)
	err := consumer.Run(ctx, &source, func(_ context.Context, w *client.Work) ([]byte, error) {
		entry := []byte(history.BatchEntry(w.Message.Sequence, op.ID))
		w.Txn.Then(client.OpAppend(w.Message.Entity, entry))
		return entry, nil
	}, client.WithConcurrency(batchLanes), client.WithDrainTimeout(lingerTimeout))
	if err != nil {
		op.Code = codeOf(err)
	}
	op.Number = s.requests.Swap(0)
	s.end(op)
}

// listSource delivers each of its messages once.
type listSource []consume.Envelope

func (*listSource) Open(context.Context, consume.SourceConfig) error { return nil }
func (*listSource) Close(context.Context) error                      { return nil }

func (s *listSource) Receive(ctx context.Context, limit int) (next []consume.Envelope, _ error) {
	if len(*s) == 0 {
		<-ctx.Done()
	}
	n := min(limit, len(*s))
	next, *s = (*s)[:n], (*s)[n:]
	return next, nil
}

// onAck is a consume.Settler that reports acknowledgements. A dead letter is acknowledged too, so
// the checker reports it as lost.
type onAck func()

func (f onAck) Ack(context.Context) error             { f(); return nil }
func (onAck) Heartbeat(context.Context) error         { return nil }
func (onAck) DeadLetter(context.Context, error) error { return nil }
func (onAck) Release(context.Context) error           { return nil }

// countBatchRequests makes a client add the batch requests that it sends to count.
func countBatchRequests(count *atomic.Int64) client.Option {
	return client.WithDialOptions(grpc.WithChainStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc,
		conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
		stream, err := open(ctx, desc, conn, method, options...)
		return countingStream{stream, count}, err
	}))
}

type countingStream struct {
	grpc.ClientStream
	count *atomic.Int64
}

func (s countingStream) SendMsg(m any) error {
	frame, _ := m.(*kvoncev1.SessionRequest)
	for _, r := range frame.GetRequests() {
		if r.GetWrite().GetCommand().GetProcessBatch() != nil {
			s.count.Add(1)
		}
	}
	return s.ClientStream.SendMsg(m)
}
