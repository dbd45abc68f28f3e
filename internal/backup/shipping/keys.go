package shipping

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"filippo.io/age"

	"github.com/kvonce/kvonce/internal/backup/history"
)

// hashRecipients identifies a set of public keys. It returns "" for an empty set.
func hashRecipients(recipients []age.Recipient) string {
	if len(recipients) == 0 {
		return ""
	}
	var keys []string
	for _, r := range recipients {
		keys = append(keys, fmt.Sprint(r))
	}
	slices.Sort(keys)
	sum := sha256.Sum256([]byte(strings.Join(slices.Compact(keys), ",")))
	return hex.EncodeToString(sum[:8])
}

// writtenFor reports whether the whole chain is known to be encrypted for the recipients with the
// given hash, or to be unencrypted if that is empty.
func (c *chain) writtenFor(recipients string) bool {
	if recipients == "" {
		return !c.ciphertext
	}
	return !c.plaintext && !c.mixedKeys && c.base.manifest.Recipients == recipients
}

// noteMixedKeys tells all nodes if this node's segment that ends at last needs another key than the
// newest base. Neither the name of an encrypted object nor its content reveals its recipients.
func (s *Shipper) noteMixedKeys(ctx context.Context, h *history.History, last uint64) error {
	c := s.knowledge().chain
	if of := c.base.manifest.Recipients; of == "" || of == s.recipients || c.mixedKeys || last <= c.base.Index {
		return nil
	}
	return h.PutNote(ctx, history.Note{Kind: history.MixedKeys, Object: c.base.Name})
}
