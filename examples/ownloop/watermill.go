package ownloop

import (
	"cmp"
	"context"
	"errors"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/message/router/middleware"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

// addInbox must follow every other AddMiddleware, also the router's. Later middleware would run inside
// the transaction. The exception is IgnoreErrors, which compares the text of the handler's own
// error. Replace Watermill's Timeout with sqlinbox.WithHandlerTimeout, which does not limit the
// wait for the database.
func addInbox(
	handler *message.Handler, inbox *sqlinbox.Inbox, retry middleware.Retry, dead message.Publisher, deadTopic string,
) error {
	// Without a poison queue, Watermill would redeliver a conflict forever. Create deadTopic first, as
	// with SubscribeInitialize, because RabbitMQ silently drops what it cannot route. An AMQP publisher
	// also needs Publish.ConfirmDelivery, or the message is acknowledged before its dead letter is safe.
	// Without the filter, it would also take healthy messages while the inbox's table is missing.
	poison, err := middleware.PoisonQueueWithFilter(dead, deadTopic, sqlinbox.NeedsDeadLetter)
	if err != nil {
		return err
	}
	// Retry goes before deduplicate. Inside the transaction, it would keep a failed attempt's writes.
	handler.AddMiddleware(poison, retry.Middleware, deduplicate(inbox))
	return nil
}

func deduplicate(inbox *sqlinbox.Inbox) message.HandlerMiddleware {
	return func(next message.HandlerFunc) message.HandlerFunc {
		return func(msg *message.Message) ([]*message.Message, error) {
			outer := msg.Context()
			defer msg.SetContext(outer) // A retry or a dead letter must not get the ended transaction.
			// The UUID must differ between events. It survives a redelivery, but a producer that
			// resends often creates a new one.
			key := cmp.Or(msg.Metadata.Get(keyHeader), msg.UUID)
			// A duplicate whose body differs, even in a timestamp, is a conflict.
			m := consume.Message{Key: key, Body: msg.Payload}
			return nil, inbox.Apply(outer, m, func(ctx context.Context) error {
				msg.SetContext(ctx) // Otherwise the handler writes outside the transaction.
				produced, err := next(msg)
				if err == nil && len(produced) > 0 {
					return errors.New("a crash would lose the returned messages; add them to the outbox")
				}
				return err
			})
		}
	}
}
