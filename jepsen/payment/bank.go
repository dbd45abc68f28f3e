package payment

import (
	"sync"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// bank simulates an external payment provider. It deduplicates charges by idempotency key until the
// key expires.
type bank struct {
	recorder *workload.Recorder

	mu        sync.Mutex
	firstSeen map[string]time.Time // by idempotency key
	charged   map[string]bool      // by payment name
}

func (b *bank) charge(payment, key string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if first, ok := b.firstSeen[key]; ok && time.Since(first) < idempotencyWindow {
		return
	}
	b.firstSeen[key], b.charged[payment] = time.Now(), true
	b.recorder.Event(history.Event{Type: history.Charged, Text: payment})
}

// wasCharged reports whether a payment was charged. It simulates checking a bank statement.
func (b *bank) wasCharged(payment string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.charged[payment]
}
