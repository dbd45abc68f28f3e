package recipes

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

func (s instances) put(t *testing.T, key string, options ...client.PutOption) {
	_, err := s[1].Put(t.Context(), key, nil, options...)
	require.NoError(t, err)
}

func (s instances) subscription(t *testing.T) {
	for before, key := range []string{"nodes/a", "nodes/b"} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		keys, changes, err := Subscribe(ctx, s[0], "nodes/")
		require.NoError(t, err)
		require.Len(t, keys, before)

		s.put(t, key)
		events := <-changes
		require.Len(t, events, 1)
		require.Equal(t, key, events[0].Key)

		cancel()
		_, open := <-changes
		require.False(t, open)
	}
}

func (s instances) racingUpdates(t *testing.T) {
	grow := func(old []byte) []byte { return append(old, 'x') }
	_, err := Update(t.Context(), s[0], "session", grow)
	require.ErrorIs(t, err, client.ErrNotFound)

	s.put(t, "session", client.TTL(time.Hour))
	errs := make([]error, 8)
	var calls sync.WaitGroup
	for i := range errs {
		calls.Go(func() { _, errs[i] = Update(t.Context(), s[i%2], "session", grow) })
	}
	calls.Wait()
	require.NoError(t, errors.Join(errs...))
	r, err := s[0].Get(t.Context(), "session")
	require.NoError(t, err)
	require.Len(t, r.Value, len(errs))
	require.Positive(t, r.TTL)
}

func (s instances) renewal(t *testing.T) {
	s.put(t, "lease/a", client.TTL(time.Hour))
	lost, err := Renew(t.Context(), s[0], 3*time.Hour, "lease/a", "lease/b")
	require.NoError(t, err)
	require.Equal(t, []string{"lease/b"}, lost)
	r, err := s[0].Get(t.Context(), "lease/a")
	require.NoError(t, err)
	require.Greater(t, r.TTL, 2*time.Hour)
}

func (s instances) newest(t *testing.T) {
	_, err := Newest(t.Context(), s[0], "log/")
	require.ErrorIs(t, err, client.ErrNotFound)
	for _, key := range []string{"log/2", "log/1", "log0"} {
		s.put(t, key)
	}
	kv, err := Newest(t.Context(), s[0], "log/")
	require.NoError(t, err)
	require.Equal(t, "log/2", kv.Key)
}
