// Package kvnats connects [consume.Run] to a NATS JetStream pull consumer.
//
// A message stays unacknowledged, with in-progress heartbeats, until it is applied or stored in the
// dead-letter stream. Messages are handled concurrently, in no particular order unless
// [Config.OrderKey] is set.
package kvnats

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

const flushTimeout = 5 * time.Second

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
	// Key and Prepare can return [consume.RetryLater] to be called again.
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
	pullWait time.Duration // how long the server keeps a pull request open

	// A pull request can outlive a Receive call, because Receive returns as soon as it has one
	// message.
	mu       sync.Mutex
	pull     *pullRequest    // nil between requests
	last     jetstream.Msg   // the latest message that was received, if any
	stopped  bool            // whether the shutdown has collected the messages to release
	buffered []jetstream.Msg // what the shutdown has collected, until it is released
}

var _ consume.DeadLetterSource = (*Source)(nil)

// NewSource returns a Source. Run validates the configuration before it consumes any message.
func NewSource(config Config) *Source { return &Source{config: config} }

// Open implements [consume.Source]. It rejects settings under which JetStream could lose a message.
func (s *Source) Open(ctx context.Context, run consume.SourceConfig) error {
	return adapter.OpenError("kvnats", s.open(ctx, run))
}

func (s *Source) open(ctx context.Context, run consume.SourceConfig) error {
	s.run, s.last = run, nil
	s.run.Logger = cmp.Or(run.Logger, slog.Default())
	if err := s.config.validate(); err != nil {
		return err
	}
	if err := s.openConsumer(ctx); err != nil {
		return s.consumerError(err)
	}
	s.pullWait = min(maxPullWait, cmp.Or(s.settings.MaxRequestExpires, maxPullWait))
	if err := s.checkDeadLetterSubject(ctx); err != nil {
		return fmt.Errorf("dead-letter subject %q: %w", s.config.DeadLetterSubject, err)
	}
	return nil
}

func (s *Source) consumerError(err error) error {
	return fmt.Errorf("consumer %q of stream %q: %w", s.config.Consumer, s.config.Stream, err)
}

func (s *Source) envelope(msg jetstream.Msg) consume.Envelope {
	envelope := adapter.Repeatable(msg, s.config.envelope)
	envelope.Redelivered = redelivered(msg)
	envelope.HeartbeatInterval = heartbeatInterval(s.settings)
	envelope.Settler = delivery{source: s, msg: msg}
	return envelope
}

func redelivered(msg jetstream.Msg) bool {
	metadata, err := msg.Metadata()
	return err != nil || metadata.NumDelivered > 1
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
	if err := cmp.Or(s.stopPull(ctx, true), s.flush(ctx)); err != nil {
		return fmt.Errorf("kvnats: flush acknowledgements: %w; JetStream will redeliver the messages", err)
	}
	return nil
}

// flush waits until the consumer has processed every acknowledgement and release. Flushing the
// connection would not show that, because the server queues them, or drops them if the consumer has
// no leader. A heartbeat passes through the same queue, and the server responds to it on request.
func (s *Source) flush(ctx context.Context) error {
	if s.last == nil {
		return nil
	}
	_, err := s.config.JetStream.Conn().RequestWithContext(ctx, s.last.Reply(), []byte("+WPI"))
	return err
}
