// Package transfer reads and writes inbox exports, and drives an import into any store.
// docs/reference/stored-formats.md specifies the file.
package transfer

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"unicode/utf8"

	"github.com/kvonce/kvonce/internal/state/inboxlimits"
)

const (
	formatName    = "kvonce-inbox"
	formatVersion = 1
)

// Values of Header.Store.
const (
	Cluster = "cluster"
	SQL     = "sql"
)

// Header is the first line of an export. It also describes the target of an import.
type Header struct {
	Format            string `json:"format"`
	Version           int    `json:"version"`
	Store             string `json:"store"`
	Consumer          Text   `json:"consumer"`
	RetentionMs       uint64 `json:"retention_ms"`
	ResultRetentionMs uint64 `json:"result_retention_ms"`
	EntityRetentionMs uint64 `json:"entity_retention_ms"`
	// Live marks an export that did not require stopped workers, and so may lack their latest
	// messages.
	Live bool `json:"live,omitzero"`
}

// footer is the last line of an export. Its checksum covers all other lines, each with one line feed.
type footer struct {
	Type   string `json:"type"`
	Items  uint64 `json:"items"`
	SHA256 Hex    `json:"sha256"`
}

// Values of Item.Type. A file has its items in this order. Whether a store accepts a dead letter or
// a stop depends on the state of its message, so that message must be imported first.
const (
	Entity     = "entity"
	Message    = "message"
	DeadLetter = "dead_letter"
	Stop       = "stop"
)

var types = []string{Entity, Message, DeadLetter, Stop}

// Values of Item.State.
const (
	Completed = "completed"
	Stale     = "stale"
	Dead      = "dead"
	Released  = "released"  // it has had no effect, and runs at its next delivery
	Uncertain = "uncertain" // it is unfinished, and may have had an effect
)

// Values of Item.Reason.
const (
	KeyConflict = "key_conflict"
	Rejected    = "rejected"
	Resolved    = "resolved"
)

// Item is one line of an export, or one key of a list.
type Item struct {
	Line int    `json:"-"`
	Type string `json:"type"`
	// Key is a message key. For an entity, it is the message that advanced it, if that is known.
	Key         Text   `json:"key,omitzero"`
	State       string `json:"state,omitzero"`
	Fingerprint Hex    `json:"fingerprint,omitempty"`
	// AnyFingerprint makes every body with this key a duplicate, as for a key from a list.
	AnyFingerprint bool `json:"any_fingerprint,omitzero"`
	Entity         Text `json:"entity,omitzero"`
	// Sequence is a string in JSON, because many tools round large numbers.
	Sequence      uint64 `json:"sequence,omitzero,string"`
	CorrelationID string `json:"correlation_id,omitzero"`
	// Text is a message's last error or reason of rejection, or the reason for a dead letter or stop.
	Text string `json:"text,omitzero"`

	// Pinned marks an entity that a SQL inbox retains forever, and Unapplied one without a sequence yet.
	Pinned    bool `json:"pinned,omitzero"`
	Unapplied bool `json:"unapplied,omitzero"`

	Result     Text `json:"result,omitzero"`
	ResultGone bool `json:"result_gone,omitzero"`
	// Response is a cluster's stored response to the message's transaction. It includes the keys
	// that the results came from, which a caller must be permitted to read.
	Response      []byte `json:"response,omitempty"`
	CompareFailed bool   `json:"compare_failed,omitzero"`
	// Final marks a dead message that must never be retried, for example because it was redriven.
	Final      bool   `json:"final,omitzero"`
	Attempts   uint64 `json:"attempts,omitzero"`
	Failures   uint64 `json:"failures,omitzero"`
	LostGrants uint64 `json:"lost_grants,omitzero"`
	Crashes    uint64 `json:"crashes,omitzero"`

	// The remaining fields belong to a dead letter.
	Reason              string `json:"reason,omitzero"`
	OriginalFingerprint Hex    `json:"original_fingerprint,omitempty"`
	Deliveries          uint64 `json:"deliveries,omitzero"`
	Payload             Text   `json:"payload,omitzero"`
	PayloadBytes        uint64 `json:"payload_bytes,omitzero"`
	Retried             bool   `json:"retried,omitzero"`
	NeverSent           bool   `json:"never_sent,omitzero"`
	// RedrivenAs is the new key under which an operator has sent the message again, and RedriveKey
	// the idempotency key of that operator's request.
	RedrivenAs Text   `json:"redriven_as,omitzero"`
	RedriveKey string `json:"redrive_key,omitzero"`
	// ReplacedBy is the fingerprint of the corrected body that an operator has admitted in its
	// place.
	ReplacedBy Hex `json:"replaced_by,omitempty"`
}

// size approximates the bytes that the item adds to a request.
func (i *Item) size() int {
	return 64 + len(i.Key) + len(i.Fingerprint) + len(i.Entity) + len(i.CorrelationID) + len(i.Text) + len(i.Result) +
		len(i.Response) + len(i.Payload) + len(i.RedrivenAs) + len(i.RedriveKey)
}

// validate checks what every store relies on.
func (i *Item) validate() error {
	switch {
	case !slices.Contains(types, i.Type):
		return fmt.Errorf("the export was modified: the type %.40q is not that of an item", i.Type)
	case i.Type == Entity && i.Entity == "", i.Type != Entity && i.Key == "":
		return errors.New("the key or entity is empty")
	case max(len(i.Key), len(i.Entity)) > inboxlimits.MessageKeyBytes:
		return fmt.Errorf("the key or entity exceeds the limit of %d bytes", inboxlimits.MessageKeyBytes)
	case len(i.Fingerprint) > inboxlimits.FingerprintBytes:
		return fmt.Errorf("the fingerprint exceeds the limit of %d bytes", inboxlimits.FingerprintBytes)
	case i.Type == Message && !slices.Contains([]string{Completed, Stale, Dead, Released, Uncertain}, i.State):
		return fmt.Errorf("the state %.40q is unknown", i.State)
	case i.Type == DeadLetter && !slices.Contains([]string{KeyConflict, Rejected, Resolved}, i.Reason):
		return fmt.Errorf("the reason %.40q is unknown", i.Reason)
	}
	return nil
}

// Text holds any bytes. In JSON, it is a string if it is valid UTF-8, and {"base64": ...} otherwise.
type Text string

type binaryText struct {
	Base64 []byte `json:"base64"`
}

// MarshalJSON implements json.Marshaler.
func (t Text) MarshalJSON() ([]byte, error) {
	if utf8.ValidString(string(t)) {
		return json.Marshal(string(t))
	}
	return json.Marshal(binaryText{[]byte(t)})
}

// UnmarshalJSON implements json.Unmarshaler.
func (t *Text) UnmarshalJSON(b []byte) error {
	switch {
	case b[0] == '"' && !slices.Contains(b, '\\'):
		*t = Text(b[1 : len(b)-1])
		return nil
	case b[0] != '{':
		return json.Unmarshal(b, (*string)(t))
	}
	var binary binaryText
	err := json.Unmarshal(b, &binary)
	*t = Text(binary.Base64)
	return err
}

// Hex holds bytes that JSON shows as hexadecimal digits.
type Hex []byte

// MarshalText implements encoding.TextMarshaler.
func (h Hex) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, h), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (h *Hex) UnmarshalText(b []byte) (err error) {
	*h, err = hex.AppendDecode(nil, b)
	return err
}
