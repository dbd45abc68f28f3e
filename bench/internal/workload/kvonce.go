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
func NewInbox(c *client.Client) Inbox {
	return Inbox{c, c.Consumer(Consumer, client.WithoutLease())}
}

// NewLeasedInbox uses a consumer that takes a lease on each message.
func NewLeasedInbox(c *client.Client) Inbox { return Inbox{c, c.Consumer(Consumer)} }

// Process sends one message, and reports whether it is a duplicate.
func (x Inbox) Process(ctx context.Context, key, account string, content []byte) (bool, error) {
	message := client.Message{Key: key, Body: body}
	r, err := x.consumer.Handle(ctx, message, func(_ context.Context, w *client.Work) ([]byte, error) {
		w.Txn.Then(client.OpPut(account, content))
		return []byte("ok"), nil
	})
	return r.Duplicate, err
}

// ProcessBatch implements [Batcher].
func (x Inbox) ProcessBatch(ctx context.Context, batch []Delivery) ([]bool, error) {
	items := make([]client.BatchItem, len(batch))
	for i, d := range batch {
		items[i] = client.BatchItem{Message: client.Message{Key: d.Key(), Body: body},
			Txn: x.client.Txn().Then(client.OpPut(d.Account(), d.Content())), Result: []byte("ok")}
	}
	duplicates := make([]bool, 0, len(batch))
	for _, r := range x.consumer.ProcessBatch(ctx, items) {
		if r.Err != nil {
			return nil, r.Err
		}
		duplicates = append(duplicates, r.Receipt.Duplicate)
	}
	return duplicates, nil
}

// Read implements [Processor].
func (x Inbox) Read(ctx context.Context, account string) ([]byte, error) {
	entry, err := x.client.Get(ctx, account)
	return entry.Value, err
}
