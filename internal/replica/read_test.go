package replica_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestG5FollowerReadsSeeAcknowledgedWrites(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		me := Register(t, l, "a", 0)
		c.WaitRecords()
		for seq := uint64(1); seq <= 50; seq++ {
			want := l.Do(me.Caller, IncrementFrom(seq, seq, "k")).GetCommand().Ops[0].Number
			for _, m := range c.Others(l) {
				out := m.Do(transport.Caller{}, Get("k"))
				require.Equal(t, kvoncev1.Code_OK, out.Code, out.Message)
				require.Equal(t, want, atoi(t, out.GetRead().Kvs[0].Value))
			}
		}
	})
}

// pausedLeaderCheck simulates the leadership check of a leader that was paused: no voter has
// responded to an RPC sent after the pause.
type pausedLeaderCheck struct{}

func (pausedLeaderCheck) WaitConfirmed(context.Context, uint64, time.Time, func() raft.Configuration) error {
	return errors.New("no answer to a message that was sent since")
}

// After a leader is paused, Raft's VerifyLeader counts responses from before the pause. It also
// counts responses from non-voters. Reads must therefore not depend on VerifyLeader.
func TestG5ReadsDoNotRelyOnVerifyLeader(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", "v")).Code)
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Get("k")).Code)
		l.Trust(pausedLeaderCheck{})
		require.NoError(t, l.VerifyLeader())
		out := l.Do(transport.Caller{}, Get("k"))
		require.Equal(t, kvoncev1.Outcome_REFUSED, out.Outcome, "the read returned %v", out.GetRead())
	})
}

func atoi(t *testing.T, b []byte) (n int64) {
	t.Helper()
	for _, d := range b {
		require.True(t, d >= '0' && d <= '9')
		n = n*10 + int64(d-'0')
	}
	return n
}

func serializable(key string, maxAge time.Duration) *kvoncev1.Request {
	r := Get(key)
	r.GetRead().Consistency, r.GetRead().MaxAgeMs = kvoncev1.Consistency_SERIALIZABLE, uint64(maxAge.Milliseconds())
	return r
}

func TestSerializableReadReportsItsAge(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", "v")).Code)
		f := c.Others(l)[0]
		out := f.Do(transport.Caller{}, serializable("k", time.Minute))
		require.Equal(t, kvoncev1.Code_TOO_OLD, out.Code, "the age is unknown before the first round")
		require.Equal(t, kvoncev1.Code_OK, f.Do(transport.Caller{}, Get("k")).Code)
		c.Isolate(f)
		<-time.After(10 * time.Second)
		out = f.Do(transport.Caller{}, serializable("k", 0))
		require.Equal(t, "v", string(out.GetRead().Kvs[0].Value))
		require.GreaterOrEqual(t, out.GetRead().GetAgeMs(), uint64(10000))
		require.Equal(t, kvoncev1.Code_TOO_OLD, f.Do(transport.Caller{}, serializable("k", 9*time.Second)).Code)
		require.Equal(t, kvoncev1.Code_OK, f.Do(transport.Caller{}, serializable("k", 11*time.Second)).Code)
	})
}
