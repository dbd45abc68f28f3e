package service_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/server/service"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestCommandOfALaterFeatureLevelIsRejected(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		c.WaitRecords()
		s := c.Leader().Service
		require.NoError(t, s.CheckLevel(fsm.FeatureLevel))

		out := service.ResponseToError(s.CheckLevel(fsm.FeatureLevel + 1))
		requireResponse(t, kvoncev1.Code_UNKNOWN_COMMAND, kvoncev1.Outcome_REFUSED, out)
		require.Contains(t, out.Message, "upgrade all members")
	})
}

// A leader of version 0.11.0 rejects a command that it does not know as invalid.
func TestFollowerReportsFeatureLevelWhenOldLeaderRejectsCommand(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		follower := c.Nodes[0]
		c.Isolate(follower) // It stays at level 1, so that a known command can need a later level.
		rejection := service.ResponseToError(service.Invalid("then_ops[0]", "is of an unknown kind"))
		refresh := &kvoncev1.Op{Kind: &kvoncev1.Op_Refresh{Refresh: &kvoncev1.Refresh{Key: []byte("k"), TtlMs: 1000}}}
		later := &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{refresh}}}}

		out := follower.Service.ClarifyLevelError(rejection, later)
		requireResponse(t, kvoncev1.Code_UNKNOWN_COMMAND, kvoncev1.Outcome_REFUSED, out)
		require.Contains(t, out.Message, "once all members have started", "no member is known to need an upgrade")

		require.Same(t, rejection, follower.Service.ClarifyLevelError(rejection, Put("k", "v").GetUnregistered()))
	})
}
