package kvrabbitmq

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

const (
	consumerTag  = "kvonce" // needs to be unique only within its channel
	quietPeriod  = 200 * time.Millisecond
	requeueDelay = time.Second
	idleInterval = 10 * time.Second
	streamType   = "of queue type rabbit_stream_queue" // how the broker's errors identify a stream
)

var errStream = errors.New("it is a stream, which does not redeliver unacknowledged messages, so a restart " +
	"would skip them; use a quorum or classic queue")

var errNoSubscription = errors.New("the node did not start the subscription; check the queue and the cluster's status")

// subscription is a session that consumes the source queue.
type subscription struct {
	*session
	config        Config
	logger        *slog.Logger
	deadLetters   *deadLetterQueue
	idleInterval  time.Duration       // how long to wait for a message before checking the queue
	ready         chan *amqp.Delivery // prefetched messages that have not exceeded MaxRedeliveries
	stopScreening context.CancelFunc
	screened      chan struct{} // closed when no more messages will be dead-lettered on arrival
	unacked       atomic.Int64
	probing       sync.RWMutex // delays acknowledgements
}

func (s *Source) subscribe(ctx context.Context) (*subscription, error) {
	config, prefetch := s.config, s.prefetch
	var deliveries <-chan amqp.Delivery
	session, err := openSession(ctx, config.Dial, func(channel *amqp.Channel) error {
		return channel.Qos(prefetch, 0, false)
	})
	if err == nil {
		session.timeout = quorumTimeout
		deliveries, err = startConsumer(ctx, session, config.Queue)
	}
	if err != nil {
		return nil, fmt.Errorf("consume queue %q: %w", config.Queue, err)
	}
	sub := &subscription{
		session: session, config: config, logger: s.logger, deadLetters: s.deadLetters, idleInterval: idleInterval,
		ready: make(chan *amqp.Delivery, prefetch), screened: make(chan struct{}),
	}
	overLimit := make(chan *amqp.Delivery, prefetch)
	screening, stop := context.WithCancel(session.alive)
	sub.stopScreening = stop
	go sub.screen(screening, deliveries, overLimit)
	go sub.deadLetterAll(overLimit)
	return sub, nil
}

// startConsumer waits for the broker's response for up to closeTimeout after ctx is done. The
// broker counts deliveries as soon as it has the request, so the messages must be screened even if
// the worker is already stopping.
func startConsumer(ctx context.Context, s *session, queue string) (<-chan amqp.Delivery, error) {
	lingering, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(closeTimeout, cancel) })
	defer stop()
	var deliveries <-chan amqp.Delivery
	err := s.call(lingering, func() (err error) {
		const autoAck = false
		// AMQP does not report a queue's type, but a stream rejects a consumer priority. For other
		// queues, 0 is the default.
		arguments := amqp.Table{"x-priority": int32(0)}
		deliveries, err = s.channel.Consume(queue, consumerTag, autoAck, false, false, false, arguments)
		if failure, ok := errors.AsType[*amqp.Error](err); ok && strings.Contains(failure.Reason, streamType) {
			return errStream
		}
		return err
	})
	if errors.Is(err, errNoResponse) {
		err = fmt.Errorf("%w: %w", errNoSubscription, err)
	}
	if err != nil {
		s.abort(err)
		return nil, adapter.RequestError(err, isPermanent)
	}
	return deliveries, nil
}

// next waits for a message. It returns false if ctx is done, or the subscription is idle or lost.
func (s *subscription) next(ctx context.Context) (amqp.Delivery, bool) {
	select {
	case message := <-s.ready:
		return *message, true
	case <-time.After(s.idleInterval):
		s.checkQueue(ctx)
	case <-s.alive.Done():
	case <-ctx.Done():
	}
	return amqp.Delivery{}, false
}

// checkQueue aborts the session if the queue is deleted, or the node is cut off from its cluster.
func (s *subscription) checkQueue(ctx context.Context) {
	if 2*int(s.unacked.Load()) >= cap(s.ready) {
		return // The probe would take a waiting message, and use up its delivery limit.
	}
	_ = s.call(ctx, func() error { // A timeout aborts the session too.
		s.probing.Lock()
		defer s.probing.Unlock()
		if err := s.probe(); err != nil {
			s.abort(err)
		}
		return nil
	})
}

// probe briefly adds a consumer, which needs the queue's quorum. A declaration would not do, because
// a cut-off leader responds to it from its own state.
//
// With its low priority, the consumer gets a message only if a burst fills the prefetch meanwhile.
// Closing the channel, unlike a cancellation, returns that message to the front. Until then, an
// acknowledgement would let a later message overtake it.
func (s *subscription) probe() error {
	before := s.unacked.Load()
	channel, err := s.conn.Channel()
	if err != nil {
		return err
	}
	if err := channel.Qos(1, 0, false); err != nil {
		return err
	}
	arguments := amqp.Table{"x-priority": int32(-1)}
	if _, err := channel.Consume(s.config.Queue, "kvonce-probe", false, false, false, false, arguments); err != nil {
		return err
	}
	if err = channel.Close(); err == nil && s.unacked.Load() > before {
		time.Sleep(requeueDelay) // The broker confirms the close before it requeues.
	}
	return err
}

// ack must use the channel that delivered the message, because a delivery tag is valid only there.
func (s *subscription) ack(message amqp.Delivery) error {
	s.probing.RLock()
	defer s.probing.RUnlock()
	s.unacked.Add(-1)
	return s.channel.Ack(message.DeliveryTag, false)
}

func (s *subscription) close(ctx context.Context) {
	_ = await(ctx, s.drain) // If draining fails, the broker only redelivers some duplicates.
	s.session.close(ctx)
}

// drain waits until the received messages that exceed MaxRedeliveries are dead-lettered, and the
// broker has every acknowledgement. It must not cancel the consumer: the broker would then give
// later messages to another worker, before the closing channel has returned the earlier ones.
func (s *subscription) drain() error {
	s.stopScreening()
	<-s.screened
	return s.flush()
}

func (s *subscription) settler(message amqp.Delivery) *settler {
	return &settler{message: message, subscription: s, deadLetters: s.deadLetters}
}

// settler settles one message of a subscription.
type settler struct {
	message      amqp.Delivery
	subscription *subscription
	deadLetters  *deadLetterQueue
}

// Heartbeat does nothing: AMQP cannot extend the consumer timeout.
func (*settler) Heartbeat(context.Context) error { return nil }

func (s *settler) DeadLetter(ctx context.Context, reason error) error {
	if err := s.deadLetters.store(ctx, failedMessage{s.message, reason})[0]; err != nil {
		return fmt.Errorf("kvrabbitmq: publish to dead-letter queue %q: %w", s.deadLetters.name, err)
	}
	return nil
}

func (s *settler) Ack(ctx context.Context) error {
	return await(ctx, func() error { return s.subscription.ack(s.message) })
}

// Release does nothing, because the broker requeues the message when its channel closes. If Release
// sent a nack, the broker could redeliver the message straight to this consumer, and one shutdown
// would count as two redeliveries.
func (*settler) Release(context.Context) error { return nil }
