// Package ownloop adds the SQL inbox to consumers that keep their own receive loop, on Watermill or
// sarama. See docs/sql/inbox.md.
package ownloop

import (
	"context"
	"database/sql"
	"errors"
	"log"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

// keyHeader holds the ID of the business event, which a producer repeats when it resends a message.
const keyHeader = "Idempotency-Key"

var errInvalidMessage = errors.New("invalid message")

// applyOnce returns nil if the message can be acknowledged.
func applyOnce(ctx context.Context, inbox *sqlinbox.Inbox, m consume.Message, handle func(context.Context) error) error {
	if err := ctx.Err(); err != nil {
		return err // In a shutdown, even a dead letter could commit an offset past a failed message.
	}
	if err := m.Validate(); err != nil {
		log.Printf("dead-lettering an invalid message: %v", err) // The inbox logs the other reasons.
		return errors.Join(errInvalidMessage, err)
	}
	_, err := inbox.Process(ctx, m, func(ctx context.Context, _ *sql.Tx, _ consume.Message) ([]byte, error) {
		return nil, handle(ctx) // Only this ctx leads a joined pool to the transaction.
	})
	if errors.Is(err, consume.ErrStale) {
		return nil // A newer message of the same entity was applied.
	}
	if err != nil && ctx.Err() != nil {
		return ctx.Err() // In an errgroup, err can include another worker's error.
	}
	return err
}

// needsDeadLetter does not test for consume.ErrInvalid, which a missing table also matches. The handler
// must wrap a permanent error, such as a malformed body, in consume.GiveUp, or it is retried forever.
func needsDeadLetter(err error) bool {
	return errors.Is(err, errInvalidMessage) || consume.IsGiveUp(err) || errors.Is(err, consume.ErrConflict) ||
		errors.Is(err, consume.ErrDead) || errors.Is(err, consume.ErrUncertain)
}
