package kvsmq_test

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/kvsmq"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

func TestPublisher(t *testing.T) {
	for encoding, maxBytes := range map[kvsmq.Encoding]int{kvsmq.Raw: 65_000, kvsmq.Base64: 49_000} {
		config := newFixture(t).config
		config.Encoding, config.Key = encoding, kvsmq.EventKey
		conformance.CheckPublisher(t, kvsmq.NewPublisher(config.Client, encoding), kvsmq.NewSource(config), "payments", maxBytes)
	}
}

func TestPublisherErrors(t *testing.T) {
	client, event := newFixture(t).config.Client, sqloutbox.Event{Key: "k", Topic: "payments", Body: []byte("{}")}
	expired, cancel := context.WithDeadline(t.Context(), time.Time{})
	defer cancel()
	assert.ErrorContains(t, kvsmq.NewPublisher(client, kvsmq.Raw)(expired, event), "Client.Endpoint")

	client.Credentials = func(context.Context) (kvsmq.Credentials, error) {
		return kvsmq.Credentials{}, consume.GiveUp(io.EOF)
	}
	err := kvsmq.NewPublisher(client, kvsmq.Raw)(t.Context(), event)
	require.ErrorContains(t, err, "EOF")
	require.False(t, consume.IsGiveUp(err), "the event would be parked")
}

func TestCheckEvent(t *testing.T) {
	body, many := []byte("{}"), map[string]string{}
	for i := range 50 {
		many[fmt.Sprint("h", i)] = "v"
	}
	for want, e := range map[string]sqloutbox.Event{
		"name of an SMQ queue": {Topic: "a/b", Body: body},
		"not be empty":         {Topic: "q"},
		"Base64":               {Topic: "q", Body: []byte{1}},
		"51 headers":           {Topic: "q", Body: body, Headers: many},
		"header a..b":          {Topic: "q", Body: body, Headers: map[string]string{"a..b": "v"}},
		"header long":          {Topic: "q", Body: body, Headers: map[string]string{"long": strings.Repeat("v", 4097)}},
	} {
		e.Key = "k"
		require.ErrorContains(t, kvsmq.CheckEvent(kvsmq.Raw)(e), want)
	}
	large := sqloutbox.Event{Key: "k", Topic: "q", Body: make([]byte, 50_000)}
	require.ErrorContains(t, kvsmq.CheckEvent(kvsmq.Base64)(large), "SMQ allows 65536")
	require.ErrorContains(t, kvsmq.CheckEvent(0)(large), "Raw or Base64")
}

func TestCheckEventAppliesTheRulesForQueueNames(t *testing.T) {
	for name, valid := range map[string]bool{
		"9-Orders": true, strings.Repeat("q", 120): true,
		"orders.paid": false, "orders_paid": false, "-orders": false, strings.Repeat("q", 121): false,
	} {
		err := kvsmq.CheckEvent(kvsmq.Raw)(sqloutbox.Event{Key: "k", Topic: name, Body: []byte("{}")})
		require.Equal(t, valid, err == nil, "%s: %v", name, err)
	}
}
