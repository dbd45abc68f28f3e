package engine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/kvonce/kvonce/internal/sys/typed"
	"github.com/kvonce/kvonce/internal/wire/protocodec"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// maxResponseBytes is the maximum size of a frame from a node.
const maxResponseBytes = 32 << 20

// flowWindow is the HTTP/2 flow control window. It is fixed at the maximum that gRPC's dynamic
// sizing would reach, because dynamic sizing would send a ping for nearly every response to
// estimate the bandwidth.
const flowWindow = 16 << 20

var errWrongCluster = errors.New("the node belongs to another cluster")

// session is one gRPC stream to one node. Its sender goroutine sends the engine's requests, and
// its receiver goroutine passes the responses to the engine.
type session struct {
	// These fields are set by openSession and do not change afterwards. Driver.mu guards the
	// contents of stream. After the handshake, only the sender sends on rpc and only the receiver
	// receives.
	driver  *Driver
	stream  *stream
	welcome *kvoncev1.Welcome
	conn    *pooledConn
	rpc     kvoncev1.KV_SessionClient
	opened  time.Time
	cancel  context.CancelFunc
	// wake signals the sender goroutine to check for requests to send.
	wake chan struct{}
	// done is closed when the receiver goroutine has dropped the stream and released conn.
	done chan struct{}

	// received is the connection's byte count at the last check for an unresponsive node. Only the
	// connection manager goroutine uses it.
	received uint64
}

// pings returns the option that closes a connection whose node no longer responds to pings.
func pings(withoutStream bool) grpc.DialOption {
	return grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: pingInterval, Timeout: pingTimeout,
		PermitWithoutStream: withoutStream})
}

func (d *Driver) dial(addr string) (*grpc.ClientConn, error) {
	return d.dialWith(addr, d.newLookup(addr))
}

func (d *Driver) dialWith(addr string, dns *lookup, extra ...grpc.DialOption) (*grpc.ClientConn, error) {
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(d.encryption()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxResponseBytes)),
		pings(false),
		grpc.WithDisableServiceConfig(),
		grpc.WithStaticStreamWindowSize(flowWindow), grpc.WithStaticConnWindowSize(flowWindow),
	}
	// Only loopback addresses bypass the proxy. Other addresses honor HTTPS_PROXY and NO_PROXY.
	if typed.Loopback(addr) {
		options = append(options, grpc.WithNoProxy())
	}
	if d.config.Token != nil {
		options = append(options, grpc.WithPerRPCCredentials(bearer{d.config.Token, typed.Loopback(addr)}))
	}
	// gRPC uses the first resolver for a scheme, so one in the caller's options takes precedence.
	options = append(slices.Concat(options, extra, d.config.DialOptions), grpc.WithResolvers(dns))
	conn, err := grpc.NewClient(addr, options...)
	// Match the text, because gRPC exports no error value for this case.
	if err != nil && strings.Contains(err.Error(), "require transport level security") {
		err = fmt.Errorf("%s: %w", addr, errPlaintextToken)
	}
	return conn, err
}

// openSession connects to a node and performs the handshake. On success the caller owns the
// session, on which only the Hello message has been sent.
func (d *Driver) openSession(ctx context.Context, addr string, id *identity, hello *kvoncev1.Hello) (*session, error) {
	ctx, release := d.config.timing.withHandshakeTimeout(ctx, d.config.timing.welcome)
	defer release()
	conn, err := d.sessionConns.acquire(addr)
	if err != nil {
		return nil, err
	}
	streamCtx, cancel := context.WithCancel(d.ctx)
	s := &session{driver: d, conn: conn, cancel: cancel, wake: make(chan struct{}, 1), done: make(chan struct{})}
	// The stream outlives ctx, which may cancel it only during the handshake.
	detach := context.AfterFunc(ctx, cancel)
	s.welcome, err = s.handshake(streamCtx, hello)
	err = d.checkReferral(addr, hello, s.welcome, err)
	detached := detach()
	if err == nil && !detached {
		err = context.Cause(ctx)
	}
	if err != nil {
		conn.handshakeFailed(ctx, err)
		s.discard()
		return nil, fmt.Errorf("%s: %w", addr, err)
	}
	conn.reached(s.welcome.GetNodeId())
	s.received = conn.received.Load()
	s.stream = newStream(addr, s.welcome.GetNodeId(), id)
	s.stream.welcomeTime = time.Since(s.opened)
	s.stream.forwards = s.welcome.GetForwards() && len(s.welcome.GetIncarnation()) > 0
	return s, nil
}

// handshake opens the stream, sends the Hello message and returns the node's Welcome message.
func (s *session) handshake(ctx context.Context, hello *kvoncev1.Hello) (*kvoncev1.Welcome, error) {
	rpc, err := kvoncev1.NewKVClient(s.conn).Session(ctx, grpc.ForceCodecV2(protocodec.Codec{}))
	if err != nil {
		return nil, err
	}
	s.rpc = rpc
	s.opened = time.Now()
	// If Send returns io.EOF, the following Recv call returns the actual error.
	if err := rpc.Send(&kvoncev1.SessionRequest{Hello: hello}); err != nil && err != io.EOF {
		return nil, err
	}
	frame, err := rpc.Recv()
	if err != nil {
		return nil, err
	}
	return frame.GetWelcome(), checkWelcome(hello, frame.GetWelcome())
}

// checkWelcome returns an error unless the node accepted the Hello message and belongs to the
// cluster that the message names.
func checkWelcome(hello *kvoncev1.Hello, welcome *kvoncev1.Welcome) error {
	expected := hello.GetIncarnation()
	actual := welcome.GetIncarnation()
	clustersDiffer := len(expected) > 0 && len(actual) > 0 && !bytes.Equal(expected, actual)
	switch {
	case welcome.GetSuccession() != nil:
		return &successorError{welcome}
	case welcome.GetCode() == kvoncev1.Code_WRONG_CLUSTER || clustersDiffer:
		return errWrongCluster
	case welcome.GetCode() != kvoncev1.Code_OK:
		return fmt.Errorf("the node rejected the handshake: %v %s", welcome.GetCode(), welcome.GetMessage())
	case len(expected) > 0 && len(actual) == 0:
		return errors.New("the node has not joined a cluster yet")
	}
	return nil
}

// discard closes the session, which may be nil. It must be called only once.
func (s *session) discard() {
	if s != nil {
		s.cancel()
		s.conn.release()
	}
}

// start starts the session's sender and receiver goroutines.
func (s *session) start() {
	s.driver.goroutines.Go(s.send)
	s.driver.goroutines.Go(s.receive)
}

// send sends frames until the stream is retired or the stream ends.
func (s *session) send() {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		requests, next := s.driver.collect(s.stream)
		if len(requests) > 0 {
			if !s.transmit(requests) {
				return
			}
			continue
		}
		if next.IsZero() {
			timer.Stop()
		} else {
			timer.Reset(time.Until(next))
		}
		select {
		case <-s.wake:
			runtime.Gosched() // let other callers queue requests for the same frame
		case <-timer.C:
		case <-s.stream.retiredCh:
			return
		case <-s.done:
			return
		}
	}
}

// transmit writes pending changes to the journal and then sends a frame. It reports whether the
// session can send more frames.
func (s *session) transmit(requests []*kvoncev1.Request) bool {
	if err := s.driver.persist(requests); err != nil {
		s.driver.journalFailed(s.stream, requests, err)
		return false
	}
	if err := s.rpc.Send(&kvoncev1.SessionRequest{Requests: requests}); err != nil {
		s.cancel() // Recv reports the cause to the receiver goroutine
		return false
	}
	return true
}

// receive handles responses until the stream closes, and then treats the attempts still in flight
// as lost.
func (s *session) receive() {
	defer close(s.done)
	defer s.discard()
	err := s.receiveAll()
	s.driver.dropStream(s.stream, err)
}

func (s *session) receiveAll() error {
	for {
		frame, err := s.rpc.Recv()
		if err != nil {
			return err
		}
		drained := s.driver.handleResponses(s.stream, frame.GetResponses())
		if drained {
			s.cancel()
		}
	}
}

// drain closes a retired session once its last response has arrived, or after limit. It does not
// block.
func (s *session) drain(limit time.Duration) {
	if !s.driver.awaitsResponses(s.stream) {
		s.cancel()
		return
	}
	s.driver.goroutines.Go(func() {
		timer := time.NewTimer(limit)
		defer timer.Stop()
		select {
		case <-timer.C:
			s.cancel()
		case <-s.done:
		}
	})
}
