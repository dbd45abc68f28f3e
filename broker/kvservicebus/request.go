package kvservicebus

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"
	"github.com/Azure/go-amqp"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

const (
	// requestTimeout outlasts the SDK's default retries, which report no cause if they are cut short.
	requestTimeout = time.Minute
	// abandonAfter is how long a cancelled request has to return its own result.
	abandonAfter = time.Second
)

var errUnreadable = errors.New("the SDK panicked; look for a message whose DeadLetterReason or " +
	"DeadLetterErrorDescription property is not a string")

// fetch makes one SDK call. It returns soon after ctx is done or the timeout has passed, although the
// SDK ignores the context while it waits for a token or for another call's reconnection.
func fetch[T any](ctx context.Context, timeout time.Duration, request func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	patience, stop := adapter.PollContext(ctx, abandonAfter)
	defer stop()
	var result, none T
	finished := make(chan error, 1)
	go func() {
		var err error
		defer func() {
			if value := recover(); value != nil {
				err = fmt.Errorf("%w: %v", errUnreadable, value)
			}
			finished <- err
		}()
		result, err = request(ctx)
	}()
	select {
	case err := <-finished:
		return result, explain(err)
	case <-patience.Done():
		return none, explain(ctx.Err())
	}
}

// call is fetch for a request that has no result.
func call(ctx context.Context, timeout time.Duration, request func(context.Context) error) error {
	_, err := fetch(ctx, timeout, func(ctx context.Context) (any, error) { return nil, request(ctx) })
	return err
}

func explain(err error) error {
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("the service is unreachable or is throttling requests: %w", err)
	case codeOf(err) == azservicebus.CodeLockLost:
		return fmt.Errorf("%w: %w", adapter.ErrNotHeld, err)
	case codeOf(err) == azservicebus.CodeUnauthorizedAccess:
		return fmt.Errorf("check the client's credentials and their rights: %w", err)
	}
	return err
}

// concernsSessions reports whether the service refused a link or a message because of sessions.
func concernsSessions(err error) bool {
	failure, _ := errors.AsType[*amqp.Error](err)
	return conditionOf(err) == amqp.ErrCondNotAllowed && strings.Contains(strings.ToLower(failure.Description), "session")
}

// isPermanent reports whether only an operator can fix err. Unknown errors are retried. So is a
// disabled entity, because that is how operators pause one.
func isPermanent(err error) bool {
	switch codeOf(err) {
	case azservicebus.CodeUnauthorizedAccess, azservicebus.CodeNotFound, azservicebus.CodeClosed:
		return true
	}
	// The SDK has no code for these when the service refuses or detaches a link.
	return conditionOf(err) == amqp.ErrCondNotFound || conditionOf(err) == amqp.ErrCondNotAllowed
}

func codeOf(err error) azservicebus.Code {
	failure, _ := errors.AsType[*azservicebus.Error](err)
	return valueOf(failure).Code
}

func conditionOf(err error) amqp.ErrCond {
	failure, _ := errors.AsType[*amqp.Error](err)
	return valueOf(failure).Condition
}
