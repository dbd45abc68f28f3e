package kvservicebus

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"
	"golang.org/x/sync/semaphore"
)

type sdkReceiver = azservicebus.Receiver

// link holds the SDK's receiver, and covers the gaps in its reconnection.
type link struct {
	create    func() (*sdkReceiver, error)
	current   atomic.Pointer[sdkReceiver]
	detached  atomic.Bool
	attaching *semaphore.Weighted
}

// get lets one caller at a time attach a lost link. Concurrent calls would each attach one, and the
// SDK would leak all but the last, with any messages that they receive.
func (l *link) get(ctx context.Context) (*sdkReceiver, error) {
	if err := l.attaching.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer l.attaching.Release(1)
	current := l.current.Load()
	if l.detached.Swap(false) {
		options := &azservicebus.PeekMessagesOptions{FromSequenceNumber: new(int64(1))}
		if _, err := current.PeekMessages(ctx, 1, options); err != nil {
			l.detached.Store(true)
			return nil, err
		}
	}
	return current, nil
}

func (l *link) replace(ctx context.Context) error {
	next, err := l.create()
	if err != nil {
		return err
	}
	if old := l.current.Swap(next); old != nil {
		l.detached.Store(true)
		_ = call(ctx, closeTimeout, old.Close)
	}
	return nil
}

// fetch makes a request with the attached receiver.
func (l *link) fetch(
	ctx context.Context, timeout time.Duration, request func(context.Context, *sdkReceiver) ([]*message, error),
) ([]*message, error) {
	messages, err := fetch(ctx, timeout, func(ctx context.Context) ([]*message, error) {
		current, err := l.get(ctx)
		if err != nil {
			return nil, err
		}
		return request(ctx, current)
	})
	if concernsSessions(err) {
		err = fmt.Errorf("sessions are not supported; use an entity that does not require them: %w", err)
	}
	return messages, err
}

// lockRequest renews or settles a message.
type lockRequest func(context.Context, *sdkReceiver, *message) error

func (l *link) call(ctx context.Context, timeout time.Duration, request lockRequest, m *message) error {
	_, err := l.fetch(ctx, timeout, func(ctx context.Context, r *sdkReceiver) ([]*message, error) {
		return nil, request(ctx, r, m)
	})
	return err
}
