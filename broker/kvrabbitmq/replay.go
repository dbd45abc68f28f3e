package kvrabbitmq

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"sync"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

// renewalThreshold is the delivery count at which a replay renews a dead letter before handling it.
// It is half of a quorum queue's default delivery limit.
const renewalThreshold = 10

// DeadLetters returns the source that [consume.Replay] reads. A dead letter that the replay
// leaves moves to the back of the dead-letter queue, and gains the header kvonce-replay.
func (s *Source) DeadLetters() consume.Source { return &replaySource{config: s.config} }

// replaySource reads the dead-letter queue once.
//
// AMQP cannot skip a message. Requeuing it counts towards a delivery limit that the source cannot
// see, and holding it until the end also runs into the consumer timeout. The source therefore
// renews a letter that it leaves: it publishes a fresh copy, and then acknowledges the old one. It
// does not prefetch, because that would count as a delivery of letters that it never reads.
type replaySource struct {
	*session
	config    Config
	run       consume.SourceConfig
	id        string // the value of replayHeader
	publisher *deadLetterQueue

	first     *amqp.Delivery // the letter that Open fetched, until Receive returns it
	remaining int            // how many of the letters that existed at the start are still to come

	// requests keeps an abandoned request from taking the response to a later one.
	requests sync.Mutex
}

func (r *replaySource) Open(ctx context.Context, run consume.SourceConfig) error {
	if err := r.config.validate(); err != nil {
		return adapter.OpenError("kvrabbitmq", err)
	}
	r.run, r.id = run, rand.Text()
	if err := r.open(ctx); err != nil {
		_ = r.Close(ctx) // The first error is the useful one.
		return adapter.OpenError("kvrabbitmq", fmt.Errorf("replay dead-letter queue %q: %w", r.config.DeadLetterQueue, err))
	}
	return nil
}

func (r *replaySource) open(ctx context.Context) error {
	publisher, err := openDeadLetterQueue(ctx, r.config, r.run.Consumer)
	if err != nil {
		return err
	}
	r.publisher = publisher
	// Take no letter unless it can be renewed.
	probe := func() error { return publisher.publish("", amqp.Publishing{})[0] }
	if err := publisher.withSession(ctx, probe); err != nil {
		return fmt.Errorf("check that publishing works: %w", adapter.RequestError(err, isPermanent))
	}
	if r.session, err = openSession(ctx, r.config.Dial, func(*amqp.Channel) error { return nil }); err != nil {
		return err
	}
	return adapter.RequestError(r.findEnd(ctx), isPermanent)
}

// findEnd counts the letters by fetching the first one. Declaring the queue would also return a
// count, but a quorum queue reports 0 if it is slow to respond.
//
// Letters that were requeued, for example by replays that crashed, are at the front. findEnd first
// renews those that are approaching the delivery limit, so that they come last and another crash
// cannot destroy them.
func (r *replaySource) findEnd(ctx context.Context) error {
	for {
		letter, err := r.get(ctx)
		if letter == nil {
			return err
		}
		if deliveryCount(*letter) < renewalThreshold || r.renew(ctx, *letter, r.config.renewedAnnotations(*letter)) != nil {
			r.first, r.remaining = letter, int(letter.MessageCount)+1
			return nil
		}
	}
}

// get returns nil if the queue is empty.
func (r *replaySource) get(ctx context.Context) (*amqp.Delivery, error) {
	var letter amqp.Delivery
	var found bool
	err := r.request(ctx, func() (err error) {
		const autoAck = false
		letter, found, err = r.channel.Get(r.config.DeadLetterQueue, autoAck)
		return err
	})
	if err != nil || !found {
		return nil, err
	}
	return &letter, nil
}

func (r *replaySource) request(ctx context.Context, call func() error) error {
	return r.call(ctx, func() error {
		r.requests.Lock()
		defer r.requests.Unlock()
		err := call()
		if errors.Is(err, amqp.ErrClosed) {
			<-r.alive.Done()
			return context.Cause(r.alive)
		}
		return err
	})
}

// Receive does not reconnect. The broker requeues the unsettled letters of a lost connection, and
// the source could not tell them from those that it has yet to deliver.
func (r *replaySource) Receive(ctx context.Context, _ int) ([]consume.Envelope, error) {
	for r.remaining > 0 {
		letter, err := r.next(ctx)
		if err != nil {
			return nil, fmt.Errorf("kvrabbitmq: read dead-letter queue %q: %w; run the replay again",
				r.config.DeadLetterQueue, err)
		}
		if letter == nil {
			break
		}
		// Message priorities can put a renewed letter ahead of unread ones. It then stays
		// unacknowledged until Close.
		if text(letter.Headers, replayHeader) != r.id {
			r.remaining--
			return []consume.Envelope{r.envelope(*letter)}, nil
		}
	}
	r.remaining = 0
	return nil, io.EOF
}

func (r *replaySource) next(ctx context.Context) (*amqp.Delivery, error) {
	if letter := r.first; letter != nil {
		r.first = nil
		return letter, nil
	}
	return r.get(ctx)
}

func (r *replaySource) envelope(letter amqp.Delivery) consume.Envelope {
	m := r.config.restore(letter)
	envelope := adapter.Restored(m, r.config.envelope, lostFields(m))
	envelope.Copy = r.config.describeCopy(letter, r.run)
	envelope.Redelivered = letter.Redelivered
	envelope.Ownership = r.alive
	envelope.Settler = replaySettler{r, letter}
	return envelope
}

// renew replaces a letter with a fresh copy at the back of the queue. If it fails, the letter stays
// unacknowledged, and the broker requeues it when the source closes.
func (r *replaySource) renew(ctx context.Context, letter amqp.Delivery, annotations amqp.Table) error {
	q := r.publisher
	publish := func() error {
		if err := context.Cause(r.alive); err != nil {
			return err // The broker has requeued the letter, so a copy would duplicate it.
		}
		err := q.publish(q.name, q.annotatedCopy(letter, annotations))[0]
		if errors.Is(err, errRejected) {
			q.session.abort(err)
		}
		return err
	}
	err := q.withSession(ctx, publish)
	if errors.Is(err, errRejected) {
		// Fetching the letter made room for its copy. However, a quorum queue that has been full
		// rejects its existing publishers until it is down to 80%, so try a new connection.
		err = q.withSession(ctx, publish)
	}
	if err != nil {
		return fmt.Errorf("kvrabbitmq: move a letter to the back of dead-letter queue %q: %w", q.name, err)
	}
	return r.ack(ctx, letter)
}

func (r *replaySource) ack(ctx context.Context, letter amqp.Delivery) error {
	return await(ctx, func() error { return r.channel.Ack(letter.DeliveryTag, false) })
}

func (r *replaySource) Close(ctx context.Context) (err error) {
	if r.session != nil {
		err = r.request(ctx, r.flush)
		r.session.close(ctx)
	}
	if r.publisher != nil {
		r.publisher.close(ctx)
	}
	return err
}

// replaySettler settles one dead letter.
type replaySettler struct {
	source *replaySource
	letter amqp.Delivery
}

func (replaySettler) Heartbeat(context.Context) error { return nil }

func (replaySettler) DeadLetter(context.Context, error) error { return errors.ErrUnsupported }

func (s replaySettler) Ack(ctx context.Context) error { return s.source.ack(ctx, s.letter) }

func (s replaySettler) Release(ctx context.Context) error {
	annotations := s.source.config.renewedAnnotations(s.letter)
	annotations[replayHeader] = s.source.id
	return s.source.renew(ctx, s.letter, annotations)
}
