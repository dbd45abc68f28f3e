package engine_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// slowFirstHandshakes makes a new client meet a crowd at each of three nodes.
func slowFirstHandshakes(n int64) time.Duration {
	if n <= 3 {
		return engine.CrowdedHandshake
	}
	return 0
}

func TestClientInACrowdPostponesItsStandbys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		ports := &fake.BusyPorts{Dial: f.Dial, Delay: slowFirstHandshakes}
		c := asIfEncrypted(f.open(WithDialOptions(ports.Dialer())))
		require.NoError(t, put(testCtx(t), c, "k"))
		time.Sleep(25 * time.Second)
		require.EqualValues(t, 1, ports.Open.Load())

		time.Sleep(45 * time.Second)
		require.EqualValues(t, 3, ports.Open.Load())
	})
}

func TestClientInACrowdWaitsOutAnElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		ports := &fake.BusyPorts{Dial: f.Dial, Delay: slowFirstHandshakes}
		c := f.open(WithDialOptions(ports.Dialer()))
		require.NoError(t, put(testCtx(t), c, "k"))
		dials, writes := ports.Dials.Load(), len(f.Requests(fake.IsWrite))

		f.SetLeader("")
		time.AfterFunc(3*time.Second, func() { f.SetLeader("n1") })
		require.NoError(t, put(within(t, 6*time.Second), c, "k"))
		require.Equal(t, dials, ports.Dials.Load())
		require.Less(t, len(f.Requests(fake.IsWrite))-writes, 8)
	})
}

func TestClientInACrowdLeavesANodeThatStaysWithoutALeader(t *testing.T) {
	for name, test := range map[string]struct {
		options []PutOption
		limit   time.Duration
	}{
		"after its patience":        {nil, engine.CrowdPatience + 3*time.Second},
		"at once, if it owns a key": {[]PutOption{Ephemeral()}, time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(t, 3)
			ports := &fake.BusyPorts{Dial: f.Dial, Delay: slowFirstHandshakes}
			c := f.open(WithDialOptions(ports.Dialer()))
			_, err := c.Put(testCtx(t), "k", nil, test.options...)
			require.NoError(t, err)

			f.SetLeader("n2")
			f.SetScript(func(n *fake.Node, _ *kvoncev1.Request) fake.Action {
				if n == f.Nodes[0] {
					return fake.Reject(kvoncev1.Code_NOT_READY)
				}
				return fake.Serve
			})
			require.NoError(t, put(within(t, test.limit), c, "k"), name)
		})
	}
}
