// Package downstream derives the idempotency key that a handler sends to other systems. The client
// needs the same key as the inbox, without importing the state machine.
package downstream

import (
	"crypto/sha256"
	"encoding/hex"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// UserScope is the inbox scope of the application's consumers.
const UserScope = 0

// Key returns the key for a message of a consumer in an inbox scope. It must never change, because
// downstream systems have stored earlier results.
func Key(scope byte, consumer, message string) string {
	input := append([]byte("kvonce downstream 1\x00"), scope)
	sum := sha256.Sum256(canon.AppendBytes(canon.AppendBytes(input, consumer), message))
	return "kvonce-" + hex.EncodeToString(sum[:16])
}
