package adapter

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

func TestRestoredRejectsWhatDependsOnALostField(t *testing.T) {
	lost := []Lost[[2]byte]{
		{Field: "partition", Vary: func(m *[2]byte) { m[0] = 1 }},
		{Field: "offset", Vary: func(m *[2]byte) { m[1] = 1 }},
	}
	for _, test := range []struct {
		part   string
		change func(*client.Envelope)
	}{
		{"key", func(e *client.Envelope) { e.Message.Key = "other" }},
		{"entity", func(e *client.Envelope) { e.Message.Entity = "other" }},
		{"sequence number", func(e *client.Envelope) { e.Message.Sequence = 1 }},
		{"fingerprint", func(e *client.Envelope) { e.Message.Fingerprint = []byte{1} }},
		{"fingerprint", func(e *client.Envelope) { e.Message.Body = []byte{1} }},
		{"validity", func(e *client.Envelope) { e.Invalid = io.EOF }},
		{"", func(e *client.Envelope) { e.Message.CorrelationID, e.OrderKey = "other", "other" }},
	} {
		envelope := Restored([2]byte{}, func(m [2]byte) (e client.Envelope) {
			if m == [2]byte{1, 1} {
				test.change(&e)
			}
			return e
		}, lost)
		if test.part == "" {
			require.Zero(t, envelope)
		} else {
			require.ErrorContains(t, envelope.Invalid, test.part+" depends on its original offset")
		}
	}
}
