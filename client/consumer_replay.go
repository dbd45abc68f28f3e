package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client/consume"
)

// Replay runs h over this consumer's messages in the dead-letter target of source, and returns when
// it has seen those that were there at the start. Give it the same source configuration, consumer
// options and handler as [Consumer.Run]. Nothing is republished, so no other subscriber sees the
// messages again, and workers may keep running.
//
// Replay never readmits a message: first retry the rejected messages ([Inbox.Retry]) and resolve the
// uncertain ones. It is safe to interrupt and to repeat. [consume.Replay] describes which dead
// letters it leaves intact, and when it returns an error.
func (c *Consumer) Replay(
	ctx context.Context, source DeadLetterSource, h Handler, options ...RunOption,
) (ReplayReport, error) {
	if source == nil || h == nil {
		return ReplayReport{}, invalidOption("run", "the source and the handler must not be nil")
	}
	w := c.newRunWorker()
	defer w.calls.warnOfOutages(c.logger())()
	return consume.Replay(ctx, w.replayStore(h), source, options...)
}

func (w *worker) replayStore(h Handler) consume.Store {
	s := w.store(h)
	var retention time.Duration
	s.Check = func(ctx context.Context) (err error) {
		if err = w.preflight(ctx); err == nil {
			retention, err = w.retention(ctx)
		}
		return err
	}
	s.CanReplay = func(ctx context.Context, m Message, age time.Duration) (bool, error) {
		if age < retention {
			return true, nil
		}
		// An older message is safe only if it still has a record or a retried dead letter. A
		// completed record must not be able to expire before the attempt.
		w.calls.begin()
		defer func() { w.calls.end(ctx.Err() == nil) }()
		r, err := w.client.Inbox().Message(ctx, w.name, m.Key)
		if errors.Is(err, ErrNotFound) || r.State == MessageUnrecorded {
			return w.wasRetried(ctx, &m)
		}
		return r.State != MessageCompleted || r.Age < retention/2, err
	}
	return s
}

// wasRetried reports whether an operator has retried m. That proves that m was not applied, because
// its dead letter does not expire and is deleted when m completes.
func (c *Consumer) wasRetried(ctx context.Context, m *Message) (bool, error) {
	for d, err := range c.client.Inbox().DeadLettersOf(ctx, c.name, m.Key) {
		if err != nil || (d.Retried && bytes.Equal(d.Fingerprint, fingerprintOf(m))) {
			return err == nil, err
		}
	}
	return false, nil
}

// retention returns how long the cluster retains this consumer's keys.
func (w *worker) retention(ctx context.Context) (time.Duration, error) {
	w.calls.begin()
	consumer, err := w.client.Inbox().Consumer(ctx, w.name)
	w.calls.end(ctx.Err() == nil)
	if !errors.Is(err, ErrNotFound) {
		return consumer.Retention, err
	}
	settings, err := w.client.Settings(ctx)
	if err != nil {
		return 0, fmt.Errorf("replay: consumer %q is unknown, and the default retention is not readable: %w", w.name, err)
	}
	return between(0, settingValues(settings)["inbox_retention_ms"]), nil
}
