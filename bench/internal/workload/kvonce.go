package workload

import (
	"context"

	"github.com/kvonce/kvonce/client"
)

// Consumer is the name of the inbox consumer.
const Consumer = "payments"

// Inbox sends deliveries to kvonce.
type Inbox struct {
	client   *client.Client
	consumer *client.Consumer
}

// NewInbox uses a consumer without a lease, because its peers also write only one transaction.
func NewInbox(c *client.Client) Inbox { return Inbox{c, c.Consumer(Consumer, WithoutLease())} }

// NewLeasedInbox uses a consumer that takes a lease on each message.
func NewLeasedInbox(c *client.Client) Inbox { return Inbox{c, c.Consumer(Consumer, withLease())} }

// Process sends one message, and reports whether it is a duplicate.
func (x Inbox) Process(ctx context.Context, key, account string, content []byte) (bool, error) {
	message := client.Message{Key: key, Body: body}
	r, err := x.consumer.Handle(ctx, message, func(_ context.Context, w *client.Work) ([]byte, error) {
		w.Txn.Then(client.OpPut(account, content))
		return []byte("ok"), nil
	})
	return r.Duplicate, err
}
