package adapter

import (
	"context"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

func identity(native string) (string, error) { return native, nil }

func extract(
	native string, body []byte, key func(string) (string, error), prepare func(string, *client.Message) error,
) client.Envelope {
	return Extractor[string]{Key: key, Prepare: prepare}.Envelope(native, client.Message{Body: body})
}

func TestExtractorProtectsTheOriginalBody(t *testing.T) {
	body := []byte("body")
	envelope := extract("key", body, identity, func(_ string, m *client.Message) error {
		m.Entity, m.Body[0] = "alice", 'B'
		return nil
	})
	require.NoError(t, envelope.Invalid)
	require.Equal(t, client.Message{Key: "key", Entity: "alice", Body: []byte("Body")}, envelope.Message)
	require.Equal(t, "body", string(body))
}

func TestExtractorMarksInvalidMessages(t *testing.T) {
	failKey := func(string) (string, error) { return "key", io.EOF }
	failPrepare := func(string, *client.Message) error { return io.EOF }
	panicKey := func(string) (string, error) { panic("bug") }
	require.ErrorIs(t, extract("key", nil, failKey, nil).Invalid, io.EOF)
	require.ErrorIs(t, extract("key", nil, identity, failPrepare).Invalid, io.EOF)
	require.ErrorContains(t, extract("key", nil, panicKey, nil).Invalid, "panicked: bug")
	require.ErrorContains(t, extract("", nil, identity, nil).Invalid, "no key")
}

func TestExtractorSetsTheOrderKey(t *testing.T) {
	x := Extractor[string]{Key: identity, OrderKey: func(native string) string { return native[:5] }}
	envelope := x.Envelope("alice/1", client.Message{CorrelationID: "trace"})
	require.Equal(t, client.Envelope{
		Message: client.Message{Key: "alice/1", CorrelationID: "trace"}, OrderKey: "alice",
	}, envelope)
	require.ErrorContains(t, x.Envelope("bob", client.Message{}).Invalid, "panicked")
}

func TestHeaderValueSanitizesAndTruncatesText(t *testing.T) {
	require.Equal(t, "café  Name: x", HeaderValue("café\r\nName: x\x00"))
	require.Equal(t, "\uFFFD", HeaderValue("\xff"))
	require.Equal(t, "-", HeaderValue("\n"))
	require.Equal(t, strings.Repeat("支", MaxHeaderValue/3), HeaderValue(strings.Repeat("支", 1000)))
}

func TestBackoffIsBoundedAndCanBeReset(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b Backoff
		wait := func(ctx context.Context) time.Duration {
			start := time.Now()
			require.Equal(t, ctx.Err(), b.Wait(ctx))
			return time.Since(start)
		}
		for range 100 {
			require.LessOrEqual(t, wait(t.Context()), maxBackoff)
		}
		require.GreaterOrEqual(t, wait(t.Context()), maxBackoff/2)
		b.Reset()
		require.LessOrEqual(t, wait(t.Context()), minBackoff)

		cancelled, cancel := context.WithCancel(t.Context())
		cancel()
		require.Zero(t, wait(cancelled))
	})
}

func TestCacheSharesALookupUntilItExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		loads := 0
		cache := Cache[int]{MaxAge: time.Minute, Load: func(ctx context.Context, _ string) (int, error) {
			time.Sleep(time.Second)
			loads++
			return loads, ctx.Err()
		}}
		cancelled, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := cache.Get(cancelled, "key")
		require.ErrorIs(t, err, context.Canceled)
		for _, want := range []int{1, 1, 2} {
			got, err := cache.Get(t.Context(), "key")
			require.NoError(t, err)
			require.Equal(t, want, got)
			time.Sleep(40 * time.Second)
		}
	})
}
