package fsm

import (
	"fmt"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// AppendBinary implements [encoding.BinaryAppender]. It never fails.
func (e *Event) AppendBinary(b []byte) ([]byte, error) {
	b = append(b, byte(e.Type))
	b = canon.AppendUint(b, e.Revision)
	return append(b, e.data...), nil
}

// UnmarshalBinary implements [encoding.BinaryUnmarshaler].
func (e *Event) UnmarshalBinary(b []byte) error {
	r := canon.NewReader(b)
	kind := EventType(r.Byte())
	revision := r.Uint()
	data := r.Fixed(r.Len())
	if err := r.Err(); err != nil {
		return fmt.Errorf("event: %w", err)
	}
	switch kind {
	case EventPut:
		record, err := pack(data)
		if err != nil {
			return fmt.Errorf("event: %w", err)
		}
		*e = Event{kind, revision, string(record)}
	case EventDelete, EventExpire:
		*e = Event{kind, revision, string(data)}
	default:
		return fmt.Errorf("event: unknown type %d", kind)
	}
	return nil
}
