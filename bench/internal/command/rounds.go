package command

import (
	"context"
	"errors"
	"fmt"
	"log"
	"slices"
	"time"
)

// Validate checks the arguments and flags that all commands have.
func Validate(args []string, rounds int, duration time.Duration) error {
	switch {
	case len(args) > 0:
		return fmt.Errorf("unexpected argument %q; see -help", args[0])
	case rounds < 1:
		return fmt.Errorf("-rounds is %d, but must be at least 1", rounds)
	case duration <= 0:
		return fmt.Errorf("-duration is %v, but must be positive", duration)
	}
	return nil
}

// Turns returns the order of n systems in a round. Every other round reverses the previous one, so
// that a drift in the machine's speed favors no system. Each pair of rounds starts with another
// system.
func Turns(round, n int) (order []int) {
	for turn := range n {
		order = append(order, (round/2+turn)%n)
	}
	if round%2 == 1 {
		slices.Reverse(order)
	}
	return order
}

// MeasureEach continues after a failure, so that one error does not waste the rest of a long run.
func MeasureEach[T any](ctx context.Context, items []T, measure func(T) error) (failures error) {
	for _, item := range items {
		err := measure(item)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err != nil {
			log.Printf("FAILED: %v", err)
			failures = errors.Join(failures, err)
		}
	}
	return failures
}
