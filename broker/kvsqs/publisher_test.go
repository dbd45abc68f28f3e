package kvsqs

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
)

func TestPublisher(t *testing.T) {
	t.Parallel()
	addr := brokerserver.SQS(t)
	for _, name := range []string{"orders", "orders.fifo"} {
		config := newMotoQueue(t, addr, name).Config
		config.Key = EventKey
		publish := NewPublisher(config.Client, strings.TrimSuffix(config.QueueURL, name))
		orderKey := conformance.CheckPublisher(t, publish, NewSource(config), name, sqloutbox.DefaultMaxEventBytes)
		require.Equal(t, name == "orders.fifo", strings.Contains(orderKey, digest("conta é 7")))

		var sending sync.WaitGroup
		for i := range 25 {
			event := sqloutbox.Event{Key: fmt.Sprint(i), Topic: name, Body: []byte("{}")}
			sending.Go(func() { assert.NoError(t, publish(t.Context(), event)) })
		}
		sending.Wait()
		stored, err := describeQueue(t.Context(), config.Client, config.QueueURL)
		require.NoError(t, err)
		require.Equal(t, 25, stored.messages)
	}
}

func TestCheckEvent(t *testing.T) {
	body, many := []byte("{}"), map[string]string{}
	for i := range maxAttributes {
		many[fmt.Sprint("h", i)] = "v"
	}
	for want, e := range map[string]sqloutbox.Event{
		"name of an SQS queue": {Topic: "https://example.com/1/orders", Body: body},
		"non-empty":            {Topic: "q"},
		"base64":               {Topic: "q", Body: []byte{1}},
		"11 headers":           {Topic: "q", Body: body, Headers: many},
		"AWS.trace":            {Topic: "q", Body: body, Headers: map[string]string{"AWS.trace": "v"}},
	} {
		e.Key = "k"
		require.ErrorContains(t, CheckEvent(e), want)
	}
}
