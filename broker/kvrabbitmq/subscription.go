package kvrabbitmq

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

const (
	consumerTag = "kvonce" // needs to be unique only within its channel
	quietPeriod = 200 * time.Millisecond
	streamType  = "of queue type rabbit_stream_queue" // how the broker's errors identify a stream
)

// The interval between checks doubles while no message arrives, because each check writes to every
// node's disk.
const minIdleInterval, maxIdleInterval = 10 * time.Second, time.Minute

var errStream = errors.New("it is a stream, which does not redeliver unacknowledged messages, so a restart " +
	"would skip them; use a quorum or classic queue")

var errNoSubscription = errors.New("the node did not start the subscription; check the queue and the cluster's status")

// subscription is a session that consumes the source queue.
type subscription struct {
	*session
	config        Config
	logger        *slog.Logger
	deadLetters   *deadLetterQueue
	idleInterval  time.Duration       // how long to wait for a message before checking the node and queue
	ready         chan *amqp.Delivery // prefetched messages that have not exceeded MaxRedeliveries
	stopScreening context.CancelFunc
	screened      chan struct{} // closed when no more messages will be dead-lettered on arrival
	checkErr      error         // the result of the last check of the node
}

func (s *Source) subscribe(ctx context.Context) (*subscription, error) {
	config, prefetch := s.config, s.prefetch
	var deliveries <-chan amqp.Delivery
	dial := config.Dial
	if s.subscription != nil {
		dial = s.subscription.redialer(dial)
	}
	session, err := openSession(ctx, dial, func(channel *amqp.Channel) error {
		return channel.Qos(prefetch, 0, false)
	})
	if err == nil {
		session.timeout, session.atChannelLimit = quorumTimeout, &s.atChannelLimit
		session.refusesChecks.Store(s.atChannelLimit.Swap(false))
		deliveries, err = s.startConsumer(ctx, session)
	}
	if err != nil {
		return nil, fmt.Errorf("consume queue %q: %w", config.Queue, err)
	}
	sub := &subscription{
		session: session, config: config, logger: s.logger, deadLetters: s.deadLetters, idleInterval: minIdleInterval,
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
func (s *Source) startConsumer(ctx context.Context, session *session) (<-chan amqp.Delivery, error) {
	lingering, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(closeTimeout, cancel) })
	defer stop()
	var deliveries <-chan amqp.Delivery
	var err error
	queue := s.config.Queue
	if s.checkFirst { // When the majority returns, each abandoned consumer would count as a delivery.
		err = session.checkNode(ctx, queue, s.logger)
	}
	if err == nil {
		err = session.call(lingering, func() (err error) {
			deliveries, err = addConsumer(session.channel, queue)
			return err
		})
	}
	if errors.Is(err, errNoResponse) {
		s.checkFirst = true
		err = fmt.Errorf("%w: %w", errNoSubscription, err)
	}
	if err != nil {
		session.abort(err)
		return nil, adapter.RequestError(err, isPermanent)
	}
	return deliveries, nil
}

func addConsumer(channel *amqp.Channel, queue string) (<-chan amqp.Delivery, error) {
	const autoAck = false
	// AMQP does not report a queue's type, but a stream rejects a consumer priority. For other
	// queues, 0 is the default.
	deliveries, err := channel.Consume(queue, consumerTag, autoAck, false, false, false, amqp.Table{"x-priority": int32(0)})
	if failure, ok := errors.AsType[*amqp.Error](err); ok && strings.Contains(failure.Reason, streamType) {
		return nil, errStream
	}
	return deliveries, err
}

// next waits for a message. It returns false if ctx is done, or the subscription is idle or lost.
func (s *subscription) next(ctx context.Context) (amqp.Delivery, bool) {
	select {
	case message := <-s.ready:
		s.idleInterval = minIdleInterval
		return *message, true
	case <-time.After(s.idleInterval):
		s.idleInterval = min(2*s.idleInterval, maxIdleInterval)
		if s.checkErr = s.checkNode(ctx, s.config.Queue, s.logger); s.checkErr == nil {
			s.checkQueue(ctx)
		}
	case <-s.alive.Done():
	case <-ctx.Done():
	}
	return amqp.Delivery{}, false
}

// checkQueue detects a deleted queue even if no consumer cancellation arrives. A failed declaration
// closes the channel, which aborts the session.
func (s *subscription) checkQueue(ctx context.Context) {
	_ = await(ctx, func() error {
		// Do not request a response, because it could be mistaken for the response to a concurrent
		// close.
		const noWait = true
		_, err := s.channel.QueueDeclarePassive(s.config.Queue, true, false, false, noWait, nil)
		return err
	})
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
	return &settler{message: message, channel: s.channel, deadLetters: s.deadLetters}
}

// settler settles a message on the channel that delivered it, because a delivery tag is valid only
// on that channel.
type settler struct {
	message     amqp.Delivery
	channel     *amqp.Channel
	deadLetters *deadLetterQueue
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
	return await(ctx, func() error { return s.channel.Ack(s.message.DeliveryTag, false) })
}

// Release does nothing, because the broker requeues the message when its channel closes. If Release
// sent a nack, the broker could redeliver the message straight to this consumer, and one shutdown
// would count as two redeliveries.
func (*settler) Release(context.Context) error { return nil }
