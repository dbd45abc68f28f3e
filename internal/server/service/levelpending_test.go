package service_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// A new cluster stays at level 1 until the leader has heard from every member.
func TestLevelErrorAdvisesAnUpgradeOnlyIfAMemberNeedsOne(t *testing.T) {
	write := &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: level2Txns()[0]}}
	read := &kvoncev1.InboxRead{Consumer: []byte("c"), Kind: &kvoncev1.InboxRead_CheckImport{CheckImport: &kvoncev1.CheckImport{}}}
	requests := []*kvoncev1.Request{
		{Kind: &kvoncev1.Request_Unregistered{Unregistered: write}},
		{Kind: &kvoncev1.Request_Read{Read: &kvoncev1.Read{Kind: &kvoncev1.Read_Inbox{Inbox: read}}}},
	}
	Run(t, 3, func(n *Node) { n.Unheard.Store(true) }, func(t *testing.T, c *Cluster) {
		requireRemedy := func(remedy string) {
			for _, r := range requests {
				out := c.Leader().Do(transport.Caller{}, r)
				require.Equal(t, kvoncev1.Code_UNKNOWN_COMMAND, out.Code, out.Message)
				require.Contains(t, out.Message, remedy)
			}
		}
		requireRemedy("once all members have started")
		c.Nodes[2].Unheard.Store(false) // It advertises no feature level, like the first release.
		requireRemedy("upgrade all members")
	})
}
