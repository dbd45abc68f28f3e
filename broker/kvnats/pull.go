package kvnats

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/kvonce/kvonce/client/consume"
)

const (
	// maxPullWait is short because a shutdown waits for the last pull request to end. However, a whole
	// batch must arrive within this time and the pullGrace.
	maxPullWait = 2 * time.Second
	// pullGrace is how long the source waits for the server to end an expired pull request. It then
	// ends the request itself, and reports no error.
	pullGrace = time.Second
	// collectBatch is the size of the requests with which a shutdown collects redeliveries.
	collectBatch = 256
)

var errNoResponse = errors.New("no response from the server")

// Receive implements [consume.Source]. It requests no more than limit messages, because a prefetched
// message would get no heartbeats.
func (s *Source) Receive(ctx context.Context, limit int) (envelopes []consume.Envelope, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopped = false
	start := time.Now()
	if s.pull == nil {
		if s.pull, err = s.config.startPull(s.batchSize(limit), s.pullWait); err != nil {
			return nil, s.afterPull(ctx, err)
		}
	}
	messages := s.pull.messages
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case first, open := <-messages:
		if !open {
			if err = s.pull.err; err == nil && time.Since(start) >= s.pullWait+pullGrace {
				err = errNoResponse
			}
			return nil, s.afterPull(ctx, err)
		}
		s.last, envelopes = first, []consume.Envelope{s.envelope(first)}
		for len(envelopes) < limit && len(messages) > 0 {
			s.last = <-messages
			envelopes = append(envelopes, s.envelope(s.last))
		}
		return envelopes, nil
	}
}

func (s *Source) batchSize(limit int) int {
	if s.settings.MaxRequestBatch > 0 {
		return min(limit, s.settings.MaxRequestBatch)
	}
	return limit
}

// afterPull cleans up after a pull request. It returns an error if the failure is permanent, and
// backs off if it is transient.
func (s *Source) afterPull(ctx context.Context, failure error) error {
	s.pull = nil
	if failure == nil {
		s.backoff.Reset()
		return nil
	}
	switch conn := s.config.JetStream.Conn(); {
	case conn.IsClosed():
		return fmt.Errorf("kvnats: %w; use nats.MaxReconnects(-1), and close the connection only after Run returns",
			nats.ErrConnectionClosed)
	case conn.IsConnected():
		// The pull's own error does not distinguish a deleted consumer from an unavailable one.
		request, cancel := s.config.requestContext(ctx)
		_, err := s.consumer.Info(request)
		cancel()
		if errors.Is(err, jetstream.ErrConsumerNotFound) || errors.Is(err, jetstream.ErrStreamNotFound) {
			return fmt.Errorf("kvnats: %w", s.consumerError(err))
		}
	}
	s.run.Logger.Warn("JetStream pull request failed; retrying", "stream", s.config.Stream, "err", failure)
	return s.backoff.Wait(ctx)
}

// stopPull waits for the open pull request to end. Cancelling it would drop the messages in transit,
// which JetStream would then redeliver only after AckWait, behind newer ones. If release is set,
// stopPull also releases the messages that it has collected.
func (s *Source) stopPull(ctx context.Context, release bool) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.stopped {
		s.stopped = true
		s.collect(ctx)
		err = s.collectRedeliveries(ctx)
		s.discardAbandonedPulls(ctx)
	}
	if release {
		for _, msg := range s.buffered {
			err = cmp.Or(err, msg.Nak())
		}
		s.buffered = nil
	}
	return err
}

// discardAbandonedPulls makes the server forget the requests that the source gave up, which it does
// when it counts the waiting requests. It would otherwise pick the first released message for such a
// request, and redeliver that message only after AckWait.
func (s *Source) discardAbandonedPulls(ctx context.Context) {
	if s.last != nil && s.config.JetStream.Conn().IsConnected() {
		request, cancel := s.config.requestContext(ctx)
		defer cancel()
		_, _ = s.consumer.Info(request) // A failure only delays a redelivery.
	}
}

// collect buffers the remaining messages of the open pull request, and reports whether it had any.
func (s *Source) collect(ctx context.Context) (found bool) {
	for s.pull != nil {
		select {
		case msg, open := <-s.pull.messages:
			if open {
				s.last, s.buffered, found = msg, append(s.buffered, msg), true
			} else {
				s.pull = nil
			}
		case <-ctx.Done():
			s.pull = nil
		}
	}
	return found
}

// collectRedeliveries buffers the rest of the messages that an earlier worker released, if the order
// matters. JetStream would otherwise redeliver them before the older ones that this worker releases.
func (s *Source) collectRedeliveries(ctx context.Context) (err error) {
	for more := s.config.OrderKey != nil && s.last != nil; more && redelivered(s.last); more = s.collect(ctx) {
		if err := ctx.Err(); err != nil {
			return err
		}
		if s.pull, err = s.config.startPull(s.batchSize(collectBatch), 0); err != nil {
			return err
		}
	}
	return nil
}
