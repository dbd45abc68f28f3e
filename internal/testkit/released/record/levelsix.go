package main

import (
	"context"
	"path/filepath"
)

// exportedConsumers have no leased message, and together they have every type of item.
var exportedConsumers = []string{batchConsumer, "mail", "tickets", "vouchers"}

func exportFile(dir, consumer string) string { return filepath.Join(dir, consumer+".jsonl") }

// export saves each of exportedConsumers in dir.
func (n *node) export(ctx context.Context, dir string) error {
	for _, consumer := range exportedConsumers {
		request := "kvclient inbox export " + consumer + " --file " + exportFile(dir, consumer)
		if _, err := n.must(ctx, step{Request: request}); err != nil {
			return err
		}
	}
	return nil
}
