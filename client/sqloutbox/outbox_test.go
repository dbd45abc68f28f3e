package sqloutbox

import (
	"database/sql"
	"encoding/json"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
)

// The tests that need a database are in the module in tests/sql.

func TestValidationMatchesTheSharedCases(t *testing.T) {
	var cases []struct {
		Name, Key, Topic, Error string
		OrderKey                string `json:"order_key"`
		Headers                 map[string]string
		BodyBytes               int `json:"body_bytes"`
		Dropped                 []string
	}
	text, err := os.ReadFile("testdata/events.json")
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &cases))
	require.NotEmpty(t, cases)
	for _, c := range cases {
		e := Event{c.Key, c.Topic, c.OrderKey, c.Headers, make([]byte, c.BodyBytes)}.withoutInvalidTraceHeaders()
		if err := e.validate(DefaultMaxEventBytes); c.Error == "" {
			require.NoError(t, err, c.Name)
			for _, name := range c.Dropped {
				require.Contains(t, c.Headers, name, "the caller's map must not change")
				delete(c.Headers, name)
			}
			require.Equal(t, c.Headers, e.Headers, c.Name)
		} else {
			require.ErrorContains(t, err, c.Error, c.Name)
		}
	}
	require.ErrorContains(t, Event{Key: "\xff", Topic: "t"}.validate(100), "UTF-8")
	large := map[string]string{"a": strings.Repeat("a", 5000), "b": strings.Repeat("b", 5000)}
	require.ErrorContains(t, Event{Key: "k", Topic: "t", Headers: large}.validate(1<<20), "headers have 10002 bytes")
}

func TestOpenRejectsInvalidOptions(t *testing.T) {
	db := new(sql.DB) // Open must not use it.
	for name, option := range map[string]Option{
		"WithTablePrefix": WithTablePrefix("a; DROP TABLE b"), "WithMaxEventBytes": WithMaxEventBytes(1 << 30),
		"WithConcurrency": WithConcurrency(0), "WithPublishTimeout": WithPublishTimeout(30),
		"WithPollInterval": WithPollInterval(time.Minute), "WithLogger": WithLogger(nil),
		"WithDestination": WithDestination("a\nb"),
	} {
		_, err := Open(t.Context(), db, Postgres, "events", option)
		require.ErrorIs(t, err, consume.ErrInvalid)
		require.ErrorContains(t, err, name)
	}
	_, err := Open(t.Context(), db, "oracle", "events")
	require.ErrorContains(t, err, `unknown dialect "oracle"`)
	_, err = Open(t.Context(), db, Postgres, "events\n")
	require.ErrorContains(t, err, "name contains a control character")
}
