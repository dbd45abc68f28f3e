package kvservicebus

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

const (
	minLock = 5 * time.Second
	maxLock = 5 * time.Minute

	// linkTimeout ends a settlement on the message's link before the SDK's first retry, which comes
	// after at least 3.2 s whatever the client's options are. That retry reports success without a
	// request if the service refused the first attempt. If the message's connection was lost, it
	// closes the new connection too, and so loses the locks of other messages.
	linkTimeout = 3 * time.Second
)

// settler settles one delivery of a message.
type settler struct {
	receiver *receiver
	message  *message
	duration time.Duration // of the lock
	hold     *adapter.Hold
	timeouts int64       // the receiver's count when the message arrived
	linkUsed atomic.Bool // A delivery can have only one outcome on its link.
	settled  atomic.Bool
}

func newSettler(r *receiver, m *message) *settler {
	// Reading the entity's lock duration would need the Manage right. The bounds limit the effect of
	// a wrong local clock.
	duration := min(max(time.Until(valueOf(m.LockedUntil)), minLock), maxLock)
	hold := adapter.NewOwnership().Hold(duration)
	r.noteLock(duration)
	r.unsettled.Add(1)
	return &settler{receiver: r, message: new(*m), duration: duration, hold: hold, timeouts: r.timeouts.Load()}
}

func (s *settler) attach(e consume.Envelope) consume.Envelope {
	e.Settler, e.Ownership, e.HeartbeatInterval = s, s.hold.Context, s.duration/3
	return e
}

func (s *settler) Heartbeat(ctx context.Context) error {
	if s.settled.Load() {
		return nil
	}
	s.receiver.backlog.Add(1)
	defer s.receiver.backlog.Add(-1)
	s.receiver.noteLock(s.duration)
	renew := func(ctx context.Context, r *sdkReceiver, m *message) error { return r.RenewMessageLock(ctx, m, nil) }
	err := s.hold.Renew(s.duration, func() error {
		return s.whileHeld(ctx, renew, new(*s.message)) // The SDK writes to the message.
	})
	return s.receiver.wrap("renew a lock in", err)
}

func (s *settler) Ack(ctx context.Context) error {
	defer s.hold.Stop()
	err := s.remove(ctx, func(ctx context.Context, r *sdkReceiver, m *message) error { return r.CompleteMessage(ctx, m, nil) })
	return s.receiver.wrap("complete a message in", err)
}

func (s *settler) Release(ctx context.Context) error {
	defer s.hold.Stop()
	if s.hold.Lost() {
		return nil
	}
	err := s.settle(ctx, func(ctx context.Context, r *sdkReceiver, m *message) error { return r.AbandonMessage(ctx, m, nil) })
	if errors.Is(err, adapter.ErrNotHeld) {
		return nil
	}
	return s.receiver.wrap("abandon a message in", err)
}

// remove is settle for a request that takes the message out of its queue. The lock is also reported
// as lost if an earlier attempt succeeded but its response was late.
func (s *settler) remove(ctx context.Context, request lockRequest) error {
	err := s.settle(ctx, request)
	if codeOf(err) != azservicebus.CodeLockLost {
		return err
	}
	number := valueOf(s.message.SequenceNumber)
	next, peekErr := s.receiver.peek(ctx, number, 1)
	if peekErr != nil || (len(next) > 0 && valueOf(next[0].SequenceNumber) == number) {
		s.hold.Lose()
		return err
	}
	s.markSettled()
	return nil
}

func (s *settler) markSettled() {
	if !s.settled.Swap(true) {
		s.receiver.unsettled.Add(-1)
	}
}

// settle tries the message's link once, and then the management link, which needs only the token.
func (s *settler) settle(ctx context.Context, request lockRequest) (err error) {
	if s.settled.Load() {
		return nil
	}
	s.receiver.backlog.Add(1)
	defer s.receiver.backlog.Add(-1)
	defer func() {
		if err == nil {
			s.markSettled()
		}
	}()
	// After one timeout, the link of every earlier message may be dead, and each would wait as long.
	if !s.linkUsed.Swap(true) && s.timeouts == s.receiver.timeouts.Load() {
		start := time.Now()
		err := s.receiver.link.call(ctx, linkTimeout, request, s.message)
		// If the process was paused, a late success may come from the SDK's retry.
		if !errors.Is(err, context.DeadlineExceeded) && (err != nil || time.Since(start) < linkTimeout) {
			return err
		}
		s.receiver.timeouts.Add(1)
	}
	s.receiver.retrying.Add(1)
	defer s.receiver.retrying.Add(-1)
	return s.whileHeld(ctx, request, &message{LockToken: s.message.LockToken})
}

// whileHeld makes a request that is pointless after the lock has expired.
func (s *settler) whileHeld(ctx context.Context, request lockRequest, m *message) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.hold.Context, cancel)()
	err := s.receiver.link.call(ctx, requestTimeout, request, m)
	if errors.Is(err, context.Canceled) && s.hold.Lost() {
		return fmt.Errorf("%w: Service Bus was unreachable or busy until the lock expired", adapter.ErrNotHeld)
	}
	return err
}
