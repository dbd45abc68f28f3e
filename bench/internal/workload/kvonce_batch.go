package workload

import (
	"context"

	"github.com/kvonce/kvonce/client"
)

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
