package kvsqs

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
)

func TestRepeatedExtractionKeepsTheGroupsOrder(t *testing.T) {
	extracted := consume.Envelope{Message: consume.Message{Key: "payment"}}
	envelopes := []consume.Envelope{{Extract: func() consume.Envelope { return extracted }}, {}}
	keepGroupOrder(envelopes, []int{0, 1}, "group")
	require.Equal(t, consume.Envelope{Message: extracted.Message, OrderKey: "group"}, envelopes[0].Extract())
	require.Nil(t, envelopes[1].Extract)
}
