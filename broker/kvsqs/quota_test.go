package kvsqs

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// drain runs two workers until the source queue is empty.
func (m *model) drain(t *testing.T, store *memoryStore, config Config) {
	var workers sync.WaitGroup
	defer workers.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	for range 2 {
		workers.Go(func() { assert.NoError(t, consume.Run(ctx, store.consumer(), NewSource(config))) })
	}
	start := time.Now()
	require.Eventually(t, func() (empty bool) {
		m.locked(func() { empty = len(m.source.messages()) == 0 })
		return empty
	}, 10*time.Minute, time.Second)
	m.locked(func() {
		t.Logf("drained in %v; requests: %v; throttled: %d", time.Since(start), m.requests, m.throttled)
	})
}

// backlog returns a model with n FIFO messages, whose redrive policy tolerates no redelivery.
func backlog(n int) *model {
	m := newModel(true)
	m.source.maxReceiveCount = 1
	for i := range n {
		m.put(m.source, strconv.Itoa(i/2), strconv.Itoa(i))
	}
	return m
}

func TestBacklogWithinTheQuotaDeadLettersNothing(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m, store := backlog(20_000), newMemoryStore()
		m.drain(t, store, m.config())
		dead, _ := m.bodies(m.dead)
		require.Zero(t, len(dead))
		require.Equal(t, 20_000, len(store.applied))
	})
}

// A low quota stands for many workers that share the real one.
func TestBacklogBeyondTheQuotaSlowsTheWorkers(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := backlog(2000)
		m.quota, m.source.maxReceiveCount = 40, 3
		m.drain(t, newMemoryStore(), m.config())
		require.Positive(t, m.throttled)
		m.requireVisibleDeadLetters(t)
	})
}

func TestThrottledDeadLettersAreCopiedOnce(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := backlog(1000)
		want, _ := m.bodies(m.source)
		config := m.config()
		config.Key = func(types.Message) (string, error) { return "", nil }
		m.drain(t, newMemoryStore(), config)
		require.Positive(t, m.throttled)
		dead, _ := m.bodies(m.dead)
		require.Equal(t, want, dead)
		for _, letter := range m.dead.messages() {
			require.Contains(t, letter.MessageAttributes, "kvonce-reason", "the redrive policy moved it")
		}
	})
}
