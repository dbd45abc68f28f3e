package engine_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestRemedyIsRepeatedWhileItsOutcomeIsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.open()
		f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Disconnect })
		_, err := c.ExpireClients(within(t, 5*time.Second), 1)
		require.Equal(t, Unknown, OutcomeOf(err), err)
		require.Greater(t, len(f.Requests(fake.IsUnregistered)), 1)

		actions := []fake.Action{fake.Disconnect, fake.Reject(kvoncev1.Code_NOT_ALLOWED)}
		f.SetScript(func(*fake.Node, *kvoncev1.Request) (next fake.Action) {
			if next = actions[0]; len(actions) > 1 {
				actions = actions[1:]
			}
			return next
		})
		_, err = c.ResetClockMark(within(t, time.Minute))
		require.Equal(t, Unknown, OutcomeOf(err), "a later refusal says nothing about the first attempt: %v", err)
	})
}
