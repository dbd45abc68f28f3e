package main

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
)

// batchConsumer is the consumer whose messages fill the generations.
const batchConsumer = "events"

// createGenerations leaves two sealed generations in the archive, and messages for the open one.
// Together they fill several parts of a backup. It returns the batches that it sent, which are
// duplicates from then on.
func (n *node) createGenerations(ctx context.Context, data string) (batches []step, err error) {
	// With the archiving threshold that launch sets, a generation is sealed at 40 records.
	for i, b := range []struct{ messages, sealed int }{{45, 1}, {45, 2}, {10, 2}} {
		batch := countingBatch(i, b.messages)
		if _, err := n.must(ctx, batch); err != nil {
			return nil, err
		}
		// The duplicates advance cluster time, without which the messages would not be archived.
		if err := n.awaitStep(ctx, batch, func(result) bool { return sealedGenerations(data) >= b.sealed }); err != nil {
			return nil, err
		}
		batches = append(batches, batch)
	}
	return batches, nil
}

// countingBatch returns a batch in which each message has its own result, and increments a counter.
func countingBatch(number, size int) step {
	messages := make([]string, size)
	for i := range messages {
		messages[i] = fmt.Sprintf(`{"key":"%[1]d-%[2]d","result":"result %[1]d-%[2]d",`+
			`"txn":{"then":[{"increment":{"key":"events","by":1}}]}}`, number, i)
	}
	return step{Request: "POST /v1/inbox/process-batch/" + batchConsumer,
		Input: `{"messages":[` + strings.Join(messages, ",") + "]}"}
}

func sealedGenerations(data string) int { return countFiles(data, "raft/archive.[0-9]*/seal") }

func countFiles(dir, pattern string) int {
	files, _ := filepath.Glob(filepath.Join(dir, pattern)) // A malformed pattern matches nothing.
	return len(files)
}
