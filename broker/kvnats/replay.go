package kvnats

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync/atomic"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

// DeadLetters returns the source that [consume.Replay] reads. It needs permission to get
// and delete messages in the stream that stores DeadLetterSubject.
func (s *Source) DeadLetters() consume.Source { return &replaySource{config: s.config} }

// replaySource reads the dead-letter subject once, by sequence number. It creates no consumer,
// because a work-queue stream allows only one per subject, and a crash would leave it behind.
type replaySource struct {
	config   Config
	run      consume.SourceConfig
	stream   jetstream.Stream
	settings jetstream.StreamConfig
	backoff  adapter.Backoff

	next, last uint64 // the range of sequence numbers that is still to be read
	// denied is set when a permission is missing. Without it, every remaining letter would wait for
	// its deletion to time out.
	denied atomic.Pointer[error]
}

func (r *replaySource) Open(ctx context.Context, run consume.SourceConfig) error {
	if err := r.config.validate(); err != nil {
		return adapter.OpenError("kvnats", err)
	}
	r.run = run
	r.run.Logger = cmp.Or(run.Logger, slog.Default())
	if err := r.open(ctx); err != nil {
		return adapter.OpenError("kvnats", fmt.Errorf("dead-letter subject %q: %w", r.config.DeadLetterSubject, err))
	}
	return nil
}

func (r *replaySource) open(ctx context.Context) (err error) {
	if r.stream, err = r.config.deadLetterStream(ctx); err != nil {
		return err
	}
	info := r.stream.CachedInfo()
	// Make this handle read from the stream's leader. A direct get can be answered by a replica or
	// a mirror that lags, which would end the replay early, and it adds headers to the message.
	info.Config.AllowDirect = false
	r.settings, r.next, r.last = info.Config, max(info.State.FirstSeq, 1), info.State.LastSeq
	switch name := r.settings.Name; {
	case name == r.config.Stream:
		return fmt.Errorf("the source stream %q stores it; use a separate stream", name)
	case r.settings.SubjectTransform != nil:
		return fmt.Errorf("stream %q has a subject transform, so a replay cannot find the dead letters; "+
			"use a stream without one", name)
	case r.settings.DenyDelete:
		r.run.Logger.Warn("the dead-letter stream denies deletes, so replayed messages stay in it", "stream", name)
	}
	return nil
}

func (r *replaySource) Receive(ctx context.Context, _ int) ([]consume.Envelope, error) {
	if denied := r.denied.Load(); denied != nil {
		return nil, *denied
	}
	if r.next > r.last {
		return nil, io.EOF
	}
	request, cancel := r.config.requestContext(ctx)
	defer cancel()
	letter, err := r.stream.GetMsg(request, r.next, jetstream.WithGetMsgSubject(r.config.DeadLetterSubject))
	switch {
	case errors.Is(err, jetstream.ErrMsgNotFound), err == nil && letter.Sequence > r.last:
		r.next = r.last + 1
		return nil, io.EOF
	case err != nil:
		return nil, r.afterFailedRead(ctx, err)
	}
	r.backoff.Reset()
	r.next = letter.Sequence + 1
	return []consume.Envelope{r.envelope(letter)}, nil
}

// afterFailedRead returns an error if the failure is permanent, and backs off if it is transient.
func (r *replaySource) afterFailedRead(ctx context.Context, failure error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err := r.checkPermission("GET"); err != nil {
		return err
	}
	if api, ok := errors.AsType[*jetstream.APIError](failure); (ok && api.Code < 500) || r.config.JetStream.Conn().IsClosed() {
		return fmt.Errorf("kvnats: read dead-letter stream %q: %w", r.settings.Name, failure)
	}
	r.run.Logger.Warn("failed to read a dead letter; retrying", "stream", r.settings.Name, "err", failure)
	return r.backoff.Wait(ctx)
}

// checkPermission explains a failed request. The server does not respond to a request that it
// denies, but reports an error on the connection.
func (r *replaySource) checkPermission(operation string) error {
	err := r.config.JetStream.Conn().LastError()
	subject := fmt.Sprintf(`.STREAM.MSG.%s.%s"`, operation, r.settings.Name)
	if !errors.Is(err, nats.ErrPermissionViolation) || !strings.Contains(err.Error(), subject) {
		return nil
	}
	err = adapter.OpenError("kvnats", fmt.Errorf("%w; a replay needs this permission", err))
	r.denied.Store(&err)
	return err
}

func (r *replaySource) envelope(letter *jetstream.RawStreamMsg) consume.Envelope {
	msg := r.config.restore(letter)
	describe := func(msg restoredMsg) consume.Envelope { return r.config.envelope(&msg) }
	envelope := adapter.Restored(*msg, describe, msg.lostFields())
	var otherSource string
	if name := letter.Header.Get(sourceHeader); name != "" && name != r.config.sourceName() {
		otherSource = "source " + name
	}
	envelope.Copy = adapter.DescribeCopy(letter.Header.Get, r.run, otherSource)
	envelope.Copy.Time = adapter.Earliest(publishTime(letter), letter.Time)
	envelope.Copy.ID = fmt.Sprintf("stream %s, sequence %d", r.settings.Name, letter.Sequence)
	envelope.Settler = replaySettler{r, letter.Sequence}
	return envelope
}

// Close has nothing to flush, because the server confirms each deletion.
func (*replaySource) Close(context.Context) error { return nil }

// replaySettler settles one dead letter. Reading does not reserve it, so only Ack has an effect.
type replaySettler struct {
	source   *replaySource
	sequence uint64
}

func (replaySettler) Heartbeat(context.Context) error { return nil }

func (replaySettler) Release(context.Context) error { return nil }

func (replaySettler) DeadLetter(context.Context, error) error { return errors.ErrUnsupported }

func (s replaySettler) Ack(ctx context.Context) error {
	r := s.source
	if r.settings.DenyDelete {
		return nil
	}
	if denied := r.denied.Load(); denied != nil {
		return *denied
	}
	ctx, cancel := r.config.requestContext(ctx)
	defer cancel()
	if err := r.stream.DeleteMsg(ctx, s.sequence); err != nil && !s.isGone(ctx) {
		return cmp.Or(r.checkPermission("DELETE"),
			fmt.Errorf("kvnats: delete message %d from dead-letter stream %q: %w", s.sequence, r.settings.Name, err))
	}
	return nil
}

// isGone reports whether the letter has expired or another replay has deleted it. The error from a
// deletion does not tell, because it depends on the server's version and the type of storage.
func (s replaySettler) isGone(ctx context.Context) bool {
	_, err := s.source.stream.GetMsg(ctx, s.sequence)
	return errors.Is(err, jetstream.ErrMsgNotFound)
}
