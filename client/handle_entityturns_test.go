package client

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEntityHasNoQueueAfterItsCallsHaveReturned(t *testing.T) {
	c := newFakeCluster(t, 1).open()
	task := c.Consumer("c").direct.newTask(Message{Key: "k", Entity: "e", Sequence: 1})
	_, releaseFirst := task.awaitEntityTurn(t.Context())
	_, releaseTimedOut := task.awaitEntityTurn(within(t, 0))
	releaseTimedOut()
	require.Len(t, c.entityTurns.queues, 1)
	releaseFirst()
	require.Empty(t, c.entityTurns.queues)
}
