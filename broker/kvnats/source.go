// Package kvnats connects [consume.Run] to a NATS JetStream pull consumer.
//
// A message stays unacknowledged, with in-progress heartbeats, until it is applied or stored in the
// dead-letter stream. Messages are handled concurrently, in no particular order unless
// [Config.OrderKey] is set.
package kvnats

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

const (
	// pullTimeout limits how long receiving can stall after a reconnect, because a reconnect
	// silently drops the open pull request.
	pullTimeout  = 5 * time.Second
	flushTimeout = 5 * time.Second
)

// Config configures a [Source]. All fields except Prepare and OrderKey are required.
type Config struct {
	// JetStream is the caller's client, which the Source never closes. Connect with
	// nats.MaxReconnects(-1), because Run returns an error if the connection stops reconnecting.
	JetStream jetstream.JetStream
	// Stream and Consumer name an existing pull consumer. It must have explicit acknowledgements
	// and no MaxDeliver limit.
	Stream, Consumer string
	// Key returns the message's business key. If it returns an error or an empty key, the message
	// is dead-lettered. Key and Prepare must not modify or acknowledge the JetStream message.
	Key func(jetstream.Msg) (string, error)
	// Prepare sets other fields of the message, such as Entity and Sequence.
	Prepare func(jetstream.Msg, *consume.Message) error
	// OrderKey returns a key, such as the subject. Within one worker, messages with the same
	// non-empty order key are handled one at a time, in the order of delivery. Those that wait for
	// an earlier message count towards the consumer's MaxAckPending.
	OrderKey func(jetstream.Msg) string
	// DeadLetterSubject receives the messages that cannot be processed. A stream other than the
	// source stream must store this subject. A dead letter keeps the original body and headers,
	// except that the header prefix "Nats-" becomes "Orig-". The headers kvonce-subject,
	// kvonce-consumer, kvonce-source, kvonce-reason, kvonce-timestamp, kvonce-sequence and
	// kvonce-code are added if the size limits allow.
	DeadLetterSubject string
}

// Source is a [consume.Source] for JetStream. It serves one Run call at a time.
type Source struct {
	config   Config
	run      consume.SourceConfig
	consumer jetstream.Consumer
	settings jetstream.ConsumerConfig
	backoff  adapter.Backoff

	// A pull request can outlive a Receive call, because Receive returns as soon as it has one
	// message.
	mu         sync.Mutex
	pull       jetstream.MessageBatch // nil between requests
	cancelPull context.CancelFunc
	buffered   []jetstream.Msg // what a cancelled request had received, until it is released
}

var _ consume.DeadLetterSource = (*Source)(nil)

// NewSource returns a Source. Run validates the configuration before it consumes any message.
func NewSource(config Config) *Source { return &Source{config: config} }

// Open implements [consume.Source]. It rejects settings under which JetStream could lose a message.
func (s *Source) Open(ctx context.Context, run consume.SourceConfig) error {
	return adapter.OpenError("kvnats", s.open(ctx, run))
}

func (s *Source) open(ctx context.Context, run consume.SourceConfig) error {
	s.run = run
	s.run.Logger = cmp.Or(run.Logger, slog.Default())
	if err := s.config.validate(); err != nil {
		return err
	}
	if err := s.openConsumer(ctx); err != nil {
		return s.consumerError(err)
	}
	if err := s.checkDeadLetterSubject(ctx); err != nil {
		return fmt.Errorf("dead-letter subject %q: %w", s.config.DeadLetterSubject, err)
	}
	return nil
}

func (s *Source) consumerError(err error) error {
	return fmt.Errorf("consumer %q of stream %q: %w", s.config.Consumer, s.config.Stream, err)
}

// Receive implements [consume.Source]. It requests no more than limit messages, because a prefetched
// message would get no heartbeats.
func (s *Source) Receive(ctx context.Context, limit int) ([]consume.Envelope, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pull == nil {
		if err := s.startPull(limit); err != nil {
			return nil, s.afterPull(ctx, err)
		}
	}
	messages := s.pull.Messages()
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case first, open := <-messages:
		if !open {
			return nil, s.afterPull(ctx, s.pull.Error())
		}
		envelopes := []consume.Envelope{s.envelope(first)}
		for len(envelopes) < limit && len(messages) > 0 {
			envelopes = append(envelopes, s.envelope(<-messages))
		}
		return envelopes, nil
	}
}

func (s *Source) startPull(limit int) (err error) {
	timeout := pullTimeout
	if s.settings.MaxRequestExpires > 0 {
		timeout = min(timeout, s.settings.MaxRequestExpires)
	}
	if s.settings.MaxRequestBatch > 0 {
		limit = min(limit, s.settings.MaxRequestBatch)
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	s.cancelPull = cancel
	s.pull, err = s.consumer.Fetch(limit, jetstream.FetchContext(ctx))
	return err
}

// afterPull cleans up after a pull request. It returns an error if the failure is permanent, and
// backs off if it is transient.
func (s *Source) afterPull(ctx context.Context, failure error) error {
	s.cancelPull()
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

// stopPull cancels the open pull request. If release is set, it also releases the messages that the
// request had buffered.
func (s *Source) stopPull(ctx context.Context, release bool) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pull != nil {
		s.cancelPull()
		// The channel closes only after the subscription has closed. Until then, a released message
		// could be redelivered to this worker.
		for msg := range s.pull.Messages() {
			s.buffered = append(s.buffered, msg)
		}
		s.pull = nil
		s.discardCancelledPull(ctx)
	}
	if release {
		for _, msg := range s.buffered {
			err = cmp.Or(err, msg.Nak())
		}
		s.buffered = nil
	}
	return err
}

// discardCancelledPull makes the server forget a cancelled request, which it does when it counts
// the waiting requests. It would otherwise pick the first released message for that request, and
// then redeliver it after the others, or only after AckWait.
func (s *Source) discardCancelledPull(ctx context.Context) {
	if !s.config.JetStream.Conn().IsConnected() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	_, _ = s.consumer.Info(ctx) // A failure only delays a redelivery.
}

func (s *Source) envelope(msg jetstream.Msg) consume.Envelope {
	envelope := s.config.envelope(msg)
	metadata, err := msg.Metadata()
	envelope.Redelivered = err != nil || metadata.NumDelivered > 1
	envelope.HeartbeatInterval = heartbeatInterval(s.settings)
	envelope.Settler = delivery{source: s, msg: msg}
	return envelope
}

// envelope calls the user's functions for a message. The caller adds the means to settle it.
func (c Config) envelope(msg jetstream.Msg) consume.Envelope {
	// Copy the headers, so that a change by Prepare or the handler does not reach the dead letter.
	headers := make(consume.Headers, len(msg.Headers()))
	for name, values := range msg.Headers() {
		headers[name] = slices.Clone(values)
	}
	extractor := adapter.Extractor[jetstream.Msg]{Key: c.Key, Prepare: c.Prepare, OrderKey: c.OrderKey}
	return extractor.Envelope(msg, consume.Message{Body: msg.Data(), Topic: msg.Subject(), Headers: headers})
}

// Close implements [consume.Source].
func (s *Source) Close(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	if err := cmp.Or(s.stopPull(ctx, true), s.config.JetStream.Conn().FlushWithContext(ctx)); err != nil {
		return fmt.Errorf("kvnats: flush acknowledgements: %w; JetStream will redeliver the messages", err)
	}
	return nil
}
