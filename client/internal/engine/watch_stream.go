package engine

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var errWatchSilent = errors.New("the node did not respond in time")

// watchStream is one Watch RPC to one node.
type watchStream struct {
	pool   *watchPool
	conn   *pooledConn
	rpc    grpc.ClientStream
	cancel context.CancelFunc
	// silence is the timer for the response timeout. It runs only while the receive method is
	// waiting, so a slow consumer does not make the node look unresponsive.
	silence  *time.Timer
	timedOut atomic.Bool
	frame    watchFrame

	// node, cluster and revision are where the watch started.
	node, cluster string
	revision      uint64
}

// watchAttempt is the result of starting a watch on one node.
type watchAttempt struct {
	addr string
	// stream is nil if the attempt failed.
	stream *watchStream
	// leader is the leader's address, if the node is a follower and the leader may be tried.
	leader string
}

// openWatch starts a watch on a node. ctx controls the stream's lifetime. The attempt context only
// limits how long the watch may take to start.
func (d *Driver) openWatch(ctx, attempt context.Context, addr string, r *kvoncev1.WatchRequest) (watchAttempt, error) {
	a := watchAttempt{addr: addr}
	conn, err := d.watches.conns.acquire(addr)
	if err != nil {
		return a, err
	}
	s := &watchStream{pool: d.watches, conn: conn}
	streamCtx, cancel := context.WithCancel(ctx)
	s.cancel = cancel
	s.silence = time.AfterFunc(d.config.timing.welcome, s.timeOut)
	d.watches.startProbing(s)
	stop := context.AfterFunc(attempt, s.cancel)
	welcome, err := s.handshake(streamCtx, r, d.config.timing.welcome)
	err = d.checkReferral(addr, r.GetHello(), welcome, err)
	if err == nil {
		s.node = welcome.GetNodeId()
		a.leader = d.redirectWatch(addr, welcome)
		conn.reached(s.node)
		err = s.awaitStart(d.config.timing.response)
	}
	attemptEnded := !stop()
	if attemptEnded {
		err = attempt.Err()
	} else if err != nil && ctx.Err() == nil {
		d.watches.failed(conn, err)
	}
	if err != nil {
		s.close()
		return a, fmt.Errorf("%s: %w", addr, err)
	}
	conn.succeeded()
	a.stream = s
	return a, nil
}

// handshake sends the request, and returns the node's Welcome message if the node belongs to the
// expected cluster.
func (s *watchStream) handshake(
	ctx context.Context, r *kvoncev1.WatchRequest, timeout time.Duration,
) (*kvoncev1.Welcome, error) {
	rpc, err := kvoncev1.NewKVClient(s.conn.ClientConn).Watch(ctx, r, grpc.ForceCodecV2(watchCodec{}))
	if err != nil {
		return nil, s.explain(err)
	}
	s.rpc = rpc
	f, err := s.receive(timeout)
	if err != nil {
		return nil, err
	}
	return f.welcome, checkWelcome(r.GetHello(), f.welcome)
}

func (s *watchStream) awaitStart(timeout time.Duration) error {
	f, err := s.receive(timeout)
	if err == nil {
		s.cluster, s.revision = f.clusterID, f.revision
	}
	return err
}

// receive returns the next frame, which is valid until the next call. If the node ends the watch,
// the error is an [*Error].
func (s *watchStream) receive(timeout time.Duration) (*watchFrame, error) {
	s.silence.Reset(timeout)
	err := s.rpc.RecvMsg(&s.frame)
	s.silence.Stop()
	if err != nil {
		return nil, s.explain(err)
	}
	if r := s.frame.failure; r != nil {
		return nil, &Error{Code: convert.Code(r.GetCode()), Outcome: NotApplied, Message: r.GetMessage(), Limit: r.GetLimit()}
	}
	return &s.frame, nil
}

func (s *watchStream) timeOut() {
	s.timedOut.Store(true)
	s.cancel()
}

func (s *watchStream) explain(err error) error {
	if s.timedOut.Load() {
		return errWatchSilent
	}
	return err
}

// close ends the stream, which may be nil.
func (s *watchStream) close() {
	if s != nil {
		s.silence.Stop()
		s.cancel()
		s.pool.stopProbing(s)
		s.conn.release()
	}
}
