// Package workload generates the messages of the dedup and regression benchmarks, and checks each
// verdict.
package workload

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
)

const (
	// RedeliveryEvery makes every tenth delivery a duplicate.
	RedeliveryEvery = 10
	// accounts is the number of keys that the messages' effects overwrite.
	accounts = 10_000
)

// body is incompressible, and the same in every process.
var body = func() []byte {
	b := make([]byte, 100)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b) // never fails
	return b
}()

// Delivery is one delivery of message N. Messages are numbered from 1.
type Delivery struct {
	N     int64
	Again bool
}

// Key returns the 36-byte message key.
func (d Delivery) Key() string {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64(nil, uint64(d.N)))
	return hex.EncodeToString(sum[:18])
}

// Account returns the key that the message writes.
func (d Delivery) Account() string { return fmt.Sprintf("account/%08d", d.N%accounts) }

// Content returns what the delivery writes. It starts with N, or with 0 for a duplicate.
func (d Delivery) Content() []byte {
	if d.Again {
		d.N = 0
	}
	return append(binary.BigEndian.AppendUint64(make([]byte, 0, len(body)), uint64(d.N)), body[8:]...)
}

// Sender records each delivery's key and writes its content, atomically and durably. It does
// neither if the key is already recorded, and reports that.
type Sender func(ctx context.Context, batch []Delivery) (duplicates []bool, err error)

// Batcher is a system that has a [Sender] of many deliveries per request.
type Batcher interface {
	ProcessBatch(ctx context.Context, batch []Delivery) (duplicates []bool, err error)
}

// Singly returns a sender of one delivery per request.
func Singly(process func(ctx context.Context, key, account string, content []byte) (bool, error)) Sender {
	return func(ctx context.Context, batch []Delivery) ([]bool, error) {
		duplicate, err := process(ctx, batch[0].Key(), batch[0].Account(), batch[0].Content())
		return []bool{duplicate}, err
	}
}

// Deliver sends a request, and fails unless exactly its duplicates are recognized.
func (send Sender) Deliver(ctx context.Context, batch ...Delivery) error {
	duplicates, err := send(ctx, batch)
	if err != nil {
		return err
	}
	if len(duplicates) != len(batch) {
		return fmt.Errorf("%d verdicts for %d messages", len(duplicates), len(batch))
	}
	for i, d := range batch {
		if duplicates[i] != d.Again {
			return fmt.Errorf("message %d: duplicate is %t, but should be %t", d.N, duplicates[i], d.Again)
		}
	}
	return nil
}

// Stream generates one worker's requests. Duplicates repeat messages of its previous request, so
// that a system has to find them in its store. The first request therefore has none.
type Stream struct {
	// Distinct counts the messages of all streams.
	Distinct   *atomic.Int64
	deliveries int64
	newest     int64
}

// Next returns the next request. Its new messages have consecutive numbers, so they write different
// accounts. The size must not change between calls.
func (s *Stream) Next(size int) []Delivery {
	batch, fresh := make([]Delivery, size), int64(size)
	for i := range batch {
		if s.deliveries++; s.deliveries%RedeliveryEvery == 0 && s.newest > 0 {
			batch[i] = Delivery{N: s.newest, Again: true}
			s.newest--
			fresh--
		}
	}
	s.newest = s.Distinct.Add(fresh) - fresh
	for i := range batch {
		if !batch[i].Again {
			s.newest++
			batch[i].N = s.newest
		}
	}
	return batch
}
