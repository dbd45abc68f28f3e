package node

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/fsm"
)

// hexID is an incarnation in JSON.
type hexID fsm.Incarnation

// MarshalText implements encoding.TextMarshaler.
func (h hexID) MarshalText() ([]byte, error) { return []byte(hex.EncodeToString(h[:])), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (h *hexID) UnmarshalText(b []byte) error {
	raw, err := hex.DecodeString(string(b))
	if err != nil || len(raw) != len(h) {
		return fmt.Errorf("%q isn't 32 hexadecimal digits", b)
	}
	copy(h[:], raw)
	return nil
}

func hexIDOf(wire []byte) (id hexID) {
	copy(id[:], wire)
	return id
}

func wireIDs(ids []hexID) (wire [][]byte) {
	for _, id := range ids {
		wire = append(wire, id[:])
	}
	return wire
}

func containsID(wire [][]byte, id hexID) bool {
	return slices.ContainsFunc(wire, func(b []byte) bool { return bytes.Equal(b, id[:]) })
}
