package sqloutbox

import (
	"context"
	"encoding/json"
	"fmt"
	"runtime/debug"
	"time"
)

// abandonAfter is how long a cancelled publisher has to return its own, more specific error.
const abandonAfter = time.Second

// Attempt describes one call of a [Publisher].
type Attempt struct {
	// Number is 1 plus the event's recorded failures. An attempt that a crash interrupts is not counted.
	Number int
	// Age is the time since the event was added, by the database's clock.
	Age time.Duration
}

type attemptKey struct{}

// AttemptOf takes the context that a relay passed to a [Publisher]. For any other context, it returns
// the zero value.
func AttemptOf(ctx context.Context) Attempt {
	attempt, _ := ctx.Value(attemptKey{}).(Attempt)
	return attempt
}

// attempt returns shortly after the timeout, even if the publisher does not.
func attempt(ctx context.Context, r *row, publish Publisher, timeout time.Duration) error {
	ctx = context.WithValue(ctx, attemptKey{}, Attempt{Number: r.failures + 1, Age: time.Since(r.addedAt)})
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	returned := make(chan error, 1)
	go func() { returned <- r.publish(ctx, publish) }()
	select {
	case err := <-returned:
		if err != nil && ctx.Err() == context.DeadlineExceeded {
			return fmt.Errorf("no confirmation within %v; check that the destination is reachable, "+
				"and that it has a stream or queue for this topic: %w", timeout, err)
		}
		return err
	case <-time.After(timeout + abandonAfter):
		return fmt.Errorf("the publisher did not return after its timeout of %v; it must use its context", timeout)
	}
}

// publish turns a panic into an error, so that it affects only this event.
func (r *row) publish(ctx context.Context, publish Publisher) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("the publisher panicked: %v\n%s", v, debug.Stack())
		}
	}()
	e := Event{Key: r.key, Topic: r.topic, OrderKey: r.orderKey.String, Body: r.body}
	if err := json.Unmarshal(r.headers, &e.Headers); err != nil {
		return fmt.Errorf("the stored headers are not a JSON object of strings: %w", err)
	}
	return publish(ctx, e)
}
