package kvrabbitmq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"golang.org/x/sync/semaphore"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

const (
	deliveryCountHeader = "x-delivery-count"
	// propertiesReserve is the space reserved in a header frame for its fixed part and for all
	// message properties other than the headers.
	propertiesReserve = 2048
	// maxBatch is the maximum number of publishes that wait for their confirmations together.
	maxBatch = 500
)

var errRejected = errors.New("the broker rejected the message; check the queue's length limit")

// deadLetterQueue publishes dead letters on a separate connection. During a resource alarm, the
// broker stops reading from connections that publish, so a shared connection would also block
// acknowledgements.
type deadLetterQueue struct {
	name     string
	source   string // the queue that the messages come from
	consumer string
	dial     func() (*amqp.Connection, error)
	// confirmTimeout limits how long a caller waits.
	confirmTimeout time.Duration
	watchdog       watchdog

	// mu prevents a reconnect from racing with the close method. That method cannot use the turn
	// semaphore, because a blocked publish may hold it.
	mu     sync.Mutex
	closed bool

	// turn is a semaphore that guards the fields below. A message that the broker returns has no
	// sequence number, so it can be matched to its batch only if a single batch is in flight.
	turn    *semaphore.Weighted
	session *session
	returns <-chan amqp.Return
}

func openDeadLetterQueue(ctx context.Context, config Config, consumer string) (*deadLetterQueue, error) {
	q := &deadLetterQueue{
		name: config.DeadLetterQueue, source: config.Queue, consumer: consumer, dial: config.Dial,
		confirmTimeout: time.Minute, turn: semaphore.NewWeighted(1),
	}
	return q, q.connect(ctx)
}

func (q *deadLetterQueue) connect(ctx context.Context) error {
	session, err := openSession(ctx, q.session.redialer(q.dial), func(channel *amqp.Channel) error {
		if _, err := channel.QueueDeclarePassive(q.name, true, false, false, false, nil); err != nil {
			return err
		}
		return channel.Confirm(false)
	})
	if err != nil {
		return err
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		session.abort(amqp.ErrClosed)
		return amqp.ErrClosed
	}
	q.session, q.returns = session, session.channel.NotifyReturn(make(chan amqp.Return, maxBatch))
	return nil
}

// failedMessage is a message, and the reason to dead-letter it.
type failedMessage struct {
	message amqp.Delivery
	reason  error
}

// store publishes copies of at most maxBatch messages, in order. The result for a message is nil
// only if the queue contains its copy.
func (q *deadLetterQueue) store(ctx context.Context, batch ...failedMessage) []error {
	var results []error
	err := q.withSession(ctx, func() error {
		letters := make([]amqp.Publishing, len(batch))
		for i, f := range batch {
			// A republished dead letter must not keep its old annotations, even if the new ones do
			// not fit.
			f.message.Headers = withoutAnnotations(f.message.Headers)
			letters[i] = q.annotatedCopy(f.message, q.annotations(f.message, f.reason))
		}
		results = q.publish(q.name, letters...)
		return nil
	})
	if err != nil {
		return slices.Repeat([]error{err}, len(batch))
	}
	return results
}

// withSession connects if necessary, and runs publish with exclusive use of the session.
func (q *deadLetterQueue) withSession(ctx context.Context, publish func() error) error {
	limited, cancel := context.WithTimeout(ctx, q.confirmTimeout)
	defer cancel()
	err := q.takeTurn(limited, publish)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		return fmt.Errorf("no confirmation within %v; check the queue and the broker's alarms", q.confirmTimeout)
	}
	return err
}

func (q *deadLetterQueue) takeTurn(ctx context.Context, publish func() error) error {
	if err := q.turn.Acquire(ctx, 1); err != nil {
		return err
	}
	if q.session.alive.Err() != nil {
		if err := q.connect(ctx); err != nil {
			q.turn.Release(1)
			return err
		}
	}
	return await(ctx, func() error {
		// A publish that outlasts ctx keeps the semaphore, so retries do not pile up on a blocked
		// broker.
		defer q.turn.Release(1)
		return publish()
	})
}

func (q *deadLetterQueue) annotatedCopy(message amqp.Delivery, annotations amqp.Table) amqp.Publishing {
	letter := copyMessage(message)
	annotate(letter.Headers, annotations, q.session.frameSize)
	return letter
}

// publish sends all letters, then waits for their confirmations, and returns a result for each. If
// queue is empty, the broker discards them.
func (q *deadLetterQueue) publish(queue string, letters ...amqp.Publishing) []error {
	s, started, done := q.session, time.Now(), make(chan struct{})
	defer close(done)
	go q.reportSilence(s, started, done) // The writes can block too.
	mandatory := queue != ""
	confirmations, results := make([]*amqp.DeferredConfirmation, len(letters)), make([]error, len(letters))
	for i, letter := range letters {
		confirmations[i], results[i] = s.channel.PublishWithDeferredConfirm("", queue, mandatory, false, letter)
	}
	for i, confirmation := range confirmations {
		if results[i] == nil {
			results[i] = q.awaitConfirmation(confirmation)
		} else {
			results[i] = cmp.Or(context.Cause(s.alive), results[i])
		}
	}
	// The broker also confirms an unroutable message, but only after returning it.
	for len(q.returns) > 0 {
		err := fmt.Errorf("the broker returned the message (%s); declare the queue", (<-q.returns).ReplyText)
		for i := range results {
			results[i] = err
		}
	}
	if mandatory && slices.Contains(results, nil) {
		q.watchdog.confirmed(q.name)
	} else if slices.Contains(results, errRejected) {
		q.watchdog.failed(s, q.name, started)
	}
	return results
}

// reportSilence lets the watchdog end an unconfirmed publish, which blocks all later ones.
func (q *deadLetterQueue) reportSilence(s *session, started time.Time, done <-chan struct{}) {
	for {
		select {
		case <-time.After(quorumTimeout):
			q.watchdog.failed(s, q.name, started)
		case <-done:
			return
		}
	}
}

func (q *deadLetterQueue) awaitConfirmation(confirmation *amqp.DeferredConfirmation) error {
	s := q.session
	select {
	case <-confirmation.Done():
	case <-s.alive.Done():
	}
	switch {
	case confirmation.Acked(): // The session may have ended while later letters were written.
		return nil
	case s.alive.Err() != nil:
		return context.Cause(s.alive)
	case s.channel.IsClosed():
		<-s.alive.Done()
		return context.Cause(s.alive)
	default:
		return errRejected
	}
}

func (q *deadLetterQueue) close(ctx context.Context) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.session.close(ctx)
}

// copyMessage returns a persistent copy without the fields that the broker would act on: Expiration
// would delete the copy, another user's UserId would be rejected, and CC would route the copy to
// other queues.
func copyMessage(m amqp.Delivery) amqp.Publishing {
	headers := amqp.Table{}
	maps.Copy(headers, m.Headers)
	for _, name := range []string{"CC", "BCC", deliveryCountHeader} {
		delete(headers, name)
	}
	return amqp.Publishing{
		Headers: headers, Body: m.Body, DeliveryMode: amqp.Persistent,
		ContentType: m.ContentType, ContentEncoding: m.ContentEncoding, Priority: m.Priority,
		CorrelationId: m.CorrelationId, ReplyTo: m.ReplyTo, MessageId: m.MessageId,
		Timestamp: m.Timestamp, Type: m.Type, AppId: m.AppId,
	}
}

// annotations returns headers with the reason, and with the fields that the copy cannot keep.
func (q *deadLetterQueue) annotations(m amqp.Delivery, reason error) amqp.Table {
	headers := displacedFields(m)
	for name, value := range adapter.Labels(q.consumer, reason) {
		headers[name] = value
	}
	headers[queueHeader] = q.source
	headers[timestampHeader] = time.Now().UTC().Format(time.RFC3339)
	return headers
}

// annotate replaces the earlier annotations in headers, if they fit in a single frame. Only the code
// is optional, because the reason contains it too. A frameSize of 0 means no limit.
func annotate(headers, annotations amqp.Table, frameSize int) {
	annotated := withoutAnnotations(headers)
	maps.Copy(annotated, annotations)
	fits := func() bool { return frameSize == 0 || maxEncodedSize(annotated)+propertiesReserve <= frameSize }
	if !fits() {
		delete(annotated, adapter.CodeHeader)
	}
	if fits() {
		clear(headers)
		maps.Copy(headers, annotated)
	}
}

// maxEncodedSize returns an upper bound for the size of a header value on the wire.
func maxEncodedSize(value any) int {
	size := 1 + 8 // a type tag, and a number or a length
	switch value := value.(type) {
	case string:
		size += len(value)
	case []byte:
		size += len(value)
	case []any:
		for _, element := range value {
			size += maxEncodedSize(element)
		}
	case amqp.Table:
		for name, field := range value {
			size += 1 + len(name) + maxEncodedSize(field)
		}
	}
	return size
}
