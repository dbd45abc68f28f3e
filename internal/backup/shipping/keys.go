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

// noteUnknownKeys writes the note for a member whose version neither reports its keys nor writes notes.
func (s *Shipper) noteUnknownKeys(ctx context.Context, h *history.History) error {
	c := s.knowledge().chain
	older := func(m member) bool {
		return m.ships() && m.retention() == 0 && m.backup.GetLocation() == s.config.Store.String()
	}
	// The last poll may precede that member's upgrade, so a new one confirms it.
	if c.base.manifest.Recipients == "" || c.mixedKeys ||
		!slices.ContainsFunc(s.members.last(), older) || !slices.ContainsFunc(s.members.poll(ctx), older) {
		return nil
	}
	return h.PutNote(ctx, history.Note{Kind: history.MixedKeys, Object: c.base.Name})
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
