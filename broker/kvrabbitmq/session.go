package kvrabbitmq

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

const (
	closeTimeout = 5 * time.Second
	// requestTimeout is needed because the AMQP library has none, and a broker that cannot serve a
	// request may still send heartbeats.
	requestTimeout = time.Minute
	// quorumTimeout limits a request that needs a majority of nodes, which a cut-off node never gets.
	quorumTimeout = 15 * time.Second
)

var (
	// The AMQP library's automatic recovery reuses a Channel, but the broker restarts the delivery
	// tags at 1. A late acknowledgement would then remove a different message.
	errRecoveryEnabled = errors.New("the connection has automatic recovery, which can acknowledge the wrong " +
		"message; remove amqp.Config.Recovery, because the source reconnects automatically")
	errNoConnection      = errors.New("Config.Dial returned no connection")
	errNoResponse        = errors.New("no response from the broker")
	errConsumerCancelled = errors.New("the broker cancelled the consumer")
)

// session is a connection with one channel. After any failure it is replaced as a whole.
type session struct {
	conn      *amqp.Connection
	channel   *amqp.Channel
	frameSize int
	timeout   time.Duration // for each request
	alive     context.Context
	abort     context.CancelCauseFunc // cancels the alive context, which closes the connection
	closed    chan struct{}
	alarm     atomic.Pointer[chan struct{}] // set while the broker blocks publishing, and then closed

	refusesChecks  atomic.Bool
	atChannelLimit *atomic.Bool // the source's, because it must outlast the connection
}

// openSession dials and passes the new channel to setUp.
func openSession(
	ctx context.Context, dial func() (*amqp.Connection, error), setUp func(*amqp.Channel) error,
) (*session, error) {
	s := &session{timeout: requestTimeout, closed: make(chan struct{})}
	s.alive, s.abort = context.WithCancelCause(context.Background())
	err := s.call(ctx, func() error {
		if err := s.connect(dial); err != nil {
			return fmt.Errorf("connect: %w", err)
		}
		return setUp(s.channel)
	})
	if err != nil {
		s.abort(err)
		return nil, adapter.RequestError(err, isPermanent)
	}
	return s, nil
}

func (s *session) connect(dial func() (*amqp.Connection, error)) error {
	conn, err := dial()
	if err != nil {
		return err
	}
	if conn == nil {
		return errNoConnection
	}
	context.AfterFunc(s.alive, func() {
		// CloseDeadline closes the socket even if it returns an error.
		_ = conn.CloseDeadline(time.Now().Add(closeTimeout))
		close(s.closed)
	})
	if conn.IsRecoveryEnabled() {
		return errRecoveryEnabled
	}
	s.conn, s.frameSize = conn, conn.Config.FrameSize
	go s.watchAlarms(conn.NotifyBlocked(make(chan amqp.Blocking, 1)))
	if s.channel, err = conn.Channel(); err != nil {
		return err
	}
	go s.watch(s.channel.NotifyClose(make(chan *amqp.Error, 1)), s.channel.NotifyCancel(make(chan string, 1)))
	return s.alive.Err()
}

// redialer returns a dial function that skips the session's node once, if that node fell silent. A
// source's two connections share one [Dialer], so it could be the next in turn. The session may be nil.
func (s *session) redialer(dial func() (*amqp.Connection, error)) func() (*amqp.Connection, error) {
	if s == nil {
		return dial
	}
	if cause := context.Cause(s.alive); !errors.Is(cause, errSilentNode) && !errors.Is(cause, errNoResponse) {
		return dial
	}
	return func() (*amqp.Connection, error) {
		conn, err := dial()
		if err != nil || conn == nil || conn.RemoteAddr().String() != s.conn.RemoteAddr().String() {
			return conn, err
		}
		_ = conn.CloseDeadline(time.Now().Add(closeTimeout))
		return dial()
	}
}

// watch aborts the session when its consumer is cancelled or its channel closes.
func (s *session) watch(failures <-chan *amqp.Error, cancellations <-chan string) {
	if _, cancelled := <-cancellations; cancelled {
		s.abort(errConsumerCancelled)
	} else if failure := <-failures; failure != nil {
		s.abort(failure)
	} else {
		s.abort(amqp.ErrClosed)
	}
}

func (s *session) watchAlarms(changes <-chan amqp.Blocking) {
	for change := range changes {
		if change.Active {
			s.alarm.CompareAndSwap(nil, new(make(chan struct{})))
		} else if ended := s.alarm.Swap(nil); ended != nil {
			close(*ended)
		}
	}
}

func (s *session) isBlocked() bool { return s.alarm.Load() != nil }

// awaitUnblocked keeps retries from using up the channels while the broker reads nothing.
func (s *session) awaitUnblocked(ctx context.Context) error {
	ended := s.alarm.Load()
	if ended == nil {
		return nil
	}
	select {
	case <-*ended:
		return nil
	case <-s.alive.Done():
		return context.Cause(s.alive)
	case <-ctx.Done():
		return fmt.Errorf("the broker blocks publishers; check its memory and disk alarms: %w", ctx.Err())
	}
}

// call is like await, but also limits the time. A timeout aborts the session, because the late
// response could be mistaken for the response to another request.
func (s *session) call(ctx context.Context, request func() error) error {
	limited, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	err := await(limited, request)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		err = fmt.Errorf("%w within %v", errNoResponse, s.timeout)
		s.abort(err)
	}
	return err
}

// flush makes one round trip, because the broker does not respond to acknowledgements. That cannot
// prove that a quorum queue has them: while it is 32 commands behind, the broker holds back the
// rest, and discards them if the channel closes. Those messages are then redelivered.
func (s *session) flush() error { return s.channel.Qos(1, 0, false) }

func (s *session) close(ctx context.Context) {
	s.abort(amqp.ErrClosed)
	select {
	case <-s.closed:
	case <-ctx.Done():
	}
}

// await runs the given function, and returns early if ctx is done. Calls to the AMQP library cannot
// be interrupted, but they return when their connection closes.
func await(ctx context.Context, call func() error) error {
	result := make(chan error, 1)
	go func() { result <- call() }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// isPermanent reports whether err would persist after a reconnect.
func isPermanent(err error) bool {
	failure, ok := errors.AsType[*amqp.Error](err)
	// The library also reports ErrCredentials for a connection that drops during the handshake.
	if !ok || !failure.Server {
		return errors.Is(err, errRecoveryEnabled) || errors.Is(err, errNoConnection) || errors.Is(err, errStream) ||
			errors.Is(err, errInvalidURL)
	}
	// A NotFound error with any reason other than "no queue" means that the queue's node is down.
	deleted := failure.Code == amqp.NotFound && strings.Contains(failure.Reason, "no queue")
	return deleted || failure.Code == amqp.AccessRefused || failure.Code == amqp.NotImplemented
}
