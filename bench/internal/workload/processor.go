package workload

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
)

// Processor is a running system that deduplicates messages.
type Processor interface {
	// Process records a message's key and writes content to the account, in one durable, replicated
	// step. It does neither if the key is already recorded, and reports that.
	Process(ctx context.Context, key, account string, content []byte) (duplicate bool, err error)
	// Read returns an account's content.
	Read(ctx context.Context, account string) ([]byte, error)
}

// RedeliverOld picks count of the messages that were sent at any earlier time. It checks that they
// are still duplicates, and change nothing.
func RedeliverOld(ctx context.Context, p Processor, sent int64, count int) error {
	if sent == 0 {
		return errors.New("no message was processed")
	}
	for range count {
		n := 1 + rand.Int64N(sent)
		d := Delivery{N: n, Again: true}
		if err := Singly(p.Process).Deliver(ctx, d); err != nil {
			return err
		}
		content, err := p.Read(ctx, d.Account())
		if err != nil {
			return err
		}
		// Any of the account's messages may have written last, because they run concurrently.
		if len(content) != len(body) {
			return fmt.Errorf("message %d had no effect", n)
		} else if bytes.Equal(content, d.Content()) {
			return fmt.Errorf("a duplicate of message %d had an effect", n)
		}
	}
	return nil
}
