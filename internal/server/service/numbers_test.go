package service_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/service"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// level2Txns returns transactions that need feature level 2. Each transaction decrements the key
// "n" if its value is positive.
func level2Txns() []*kvoncev1.Txn {
	take := &kvoncev1.Op{Kind: &kvoncev1.Op_Increment{Increment: &kvoncev1.Increment{Key: []byte("n"), Delta: -1}}}
	enough := &kvoncev1.Compare{Key: []byte("n"), Relation: kvoncev1.Compare_GREATER, Target: &kvoncev1.Compare_Number{Number: 0}}
	takeIfThere := &kvoncev1.Op{Kind: &kvoncev1.Op_IncrementWithMin{IncrementWithMin: &kvoncev1.IncrementWithMin{Key: []byte("n"), Delta: -1}}}
	return []*kvoncev1.Txn{
		{Compares: []*kvoncev1.Compare{enough}, ThenOps: []*kvoncev1.Op{take}},
		{ThenOps: []*kvoncev1.Op{takeIfThere}},
	}
}

// No node proposes a command that a member on an older release could not apply, regardless of the
// API that receives the command. Once the feature level has risen, the same requests succeed.
func TestNumericOperationsRequireFeatureLevel2(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) { // no member has advertised a feature level yet
		l := c.Leader()
		me := Register(t, l, "me", 0)
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("n", "10")).Code)
		all := func(check func(out *kvoncev1.Response)) {
			for i, txn := range level2Txns() {
				command := &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: txn}}
				process := keyedWrite(string(rune('a'+i)), "x")
				process.GetCall().GetProcess().Txn = txn
				check(l.Do(me.Caller, &kvoncev1.Request{Kind: &kvoncev1.Request_Write{Write: &kvoncev1.Write{
					Sequence: uint64(i + 1), Progress: &kvoncev1.Progress{FirstOutstanding: 1}, Salt: []byte("salt of it"), Command: command}}}))
				check(l.Do(transport.Caller{}, &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: command}}))
				check(l.Service.Process(t.Context(), process))
			}
		}
		before := l.Stats().LastLogIndex
		all(func(out *kvoncev1.Response) {
			require.Equal(t, []any{kvoncev1.Code_UNKNOWN_COMMAND, kvoncev1.Outcome_REFUSED}, []any{out.Code, out.Outcome}, out.Message)
			require.Contains(t, out.Message, "requires feature level 2, but the cluster is at 1")
		})
		require.Equal(t, "10", Value(t, l, "n"))
		require.Equal(t, before, l.Stats().LastLogIndex, "nothing may be appended to the log")

		c.RaiseLevel()
		all(func(out *kvoncev1.Response) { require.Equal(t, kvoncev1.Code_OK, out.Code, out.Message) })
		require.Equal(t, "4", Value(t, l, "n"))
	})
}

// firstRelease is a remote leader that runs release 0.1.0, which rejects newer commands as invalid.
type firstRelease struct{ service.Remotes }

func (firstRelease) Call(context.Context, string, *kvoncev1.Request) (*kvoncev1.Response, error) {
	return service.ResponseToError(service.Invalid("then_ops[0]", "is of an unknown kind")), nil
}

func (firstRelease) CallFor(context.Context, string, *kvoncev1.CallForRequest) (*kvoncev1.Response, error) {
	return nil, service.ErrFirstRelease
}

func (firstRelease) Process(context.Context, string, *kvoncev1.ProcessKeyedRequest) (*kvoncev1.Response, error) {
	return service.ResponseToError(service.Invalid("compare.target", "is missing")), nil
}

// If the leader's release is too old for a command, a node on a newer release reports the required
// feature level instead of reporting that the request is invalid.
func TestFollowerReportsFeatureLevelWhenOldLeaderRejectsCommand(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		c.WaitRecords()
		n := service.Beside(c.Others(c.Leader())[0].Replica, firstRelease{})
		for _, txn := range level2Txns() {
			process := keyedWrite("a", "x")
			process.GetCall().GetProcess().Txn = txn
			command := &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: txn}}
			for _, out := range []*kvoncev1.Response{n.Process(t.Context(), process),
				n.Call(t.Context(), &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: command}})} {
				require.Equal(t, []any{kvoncev1.Code_UNKNOWN_COMMAND, kvoncev1.Outcome_REFUSED}, []any{out.Code, out.Outcome}, out.Message)
			}
		}
		require.Equal(t, kvoncev1.Code_INVALID_ARGUMENT, n.Call(t.Context(), Put("k", "v")).Code, "the error is unchanged for a command that every version supports")
	})
}
