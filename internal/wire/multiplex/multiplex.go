// Package multiplex carries concurrent unary gRPC calls over one stream. An ordinary unary call
// needs its own stream with headers and trailers. For the leader, that overhead exceeds the cost of
// a small write. This package batches concurrent calls into shared messages.
//
// As with ordinary gRPC calls, each call is sent at most once and completes independently of the
// others. Deadlines, cancellation and metadata do not reach the server, so a handler must limit its
// own running time.
package multiplex

import (
	"runtime"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// frameBytes is the size limit for a frame that carries more than one call.
	frameBytes = 1 << 20
	// maxRequestBytes is the largest request that uses the stream. Larger ones gain nothing from
	// batching and would delay small ones.
	maxRequestBytes = 64 << 10
	// maxRunning is the maximum number of calls from one stream that the server handles
	// concurrently.
	maxRunning = 1024
)

// sendFrames sends the queued calls, as many as possible in each frame, until done is closed.
func sendFrames(queue <-chan *kvoncev1.MultiplexedCall, done <-chan struct{}, send func(*kvoncev1.CallFrame) error) error {
	var next *kvoncev1.MultiplexedCall
	for {
		if next == nil {
			select {
			case next = <-queue:
				runtime.Gosched() // lets other runnable goroutines add their calls to the frame
			case <-done:
				return nil
			}
		}
		frame := &kvoncev1.CallFrame{}
		frame.Calls, next = gather(next, queue)
		if err := send(frame); err != nil {
			return err
		}
	}
}

// gather fills a frame without waiting. It also returns the call that did not fit, if any.
func gather(first *kvoncev1.MultiplexedCall, queue <-chan *kvoncev1.MultiplexedCall) ([]*kvoncev1.MultiplexedCall, *kvoncev1.MultiplexedCall) {
	calls, size := []*kvoncev1.MultiplexedCall{first}, len(first.GetMessage())
	for len(calls) < maxRunning {
		select {
		case call := <-queue:
			if size += len(call.GetMessage()); size > frameBytes {
				return calls, call
			}
			calls = append(calls, call)
		default:
			return calls, nil
		}
	}
	return calls, nil
}
