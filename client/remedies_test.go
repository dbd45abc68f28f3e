package client

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestRemedyIsRepeatedWhileItsOutcomeIsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.open()
		f.setScript(func(*fakeNode, *kvoncev1.Request) action { return disconnect })
		_, err := c.ExpireClients(within(t, 5*time.Second), 1)
		require.Equal(t, Unknown, OutcomeOf(err), err)
		require.Greater(t, len(f.requests(isUnregistered)), 1)

		actions := []action{disconnect, refuse(kvoncev1.Code_NOT_ALLOWED)}
		f.setScript(func(*fakeNode, *kvoncev1.Request) (next action) {
			if next = actions[0]; len(actions) > 1 {
				actions = actions[1:]
			}
			return next
		})
		_, err = c.ResetClockMark(within(t, time.Minute))
		require.Equal(t, Unknown, OutcomeOf(err), "a later refusal says nothing about the first attempt: %v", err)
	})
}
