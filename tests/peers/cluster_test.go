package peers

import (
	"context"
	"fmt"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

const (
	killsPerCase = 3
	killInterval = 2 * time.Second
	// callTimeout limits the calls for which a suite gives no deadline.
	callTimeout = time.Minute
)

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m)) }

// suiteCase is one of a suite's exported tests.
type suiteCase struct {
	name string
	// run gets a key prefix that no other run uses, because the suites leave keys and locks behind.
	run func(t *testing.T, root string)
	// withoutKills is set if the case has deadlines that a failover can exceed.
	withoutKills bool
}

type cluster struct{ *localcluster.Cluster }

func startCluster(t *testing.T, flags ...string) cluster {
	clustertest.Exclusive(t)
	return cluster{clustertest.Start(t, localcluster.Config{Flags: flags, RestartDelay: 100 * time.Millisecond})}
}

func (c cluster) open(t *testing.T) *client.Client {
	opened, err := client.Open(t.Context(), client.WithEndpoints(c.Endpoints()...))
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, closeClient(opened)) })
	return opened
}

func closeClient(c *client.Client) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return c.Close(ctx)
}

// runSuite runs each case once on the stable cluster, and then repeatedly under leader kills.
func (c cluster) runSuite(t *testing.T, cases ...suiteCase) {
	for _, sc := range cases {
		t.Run("stable/"+sc.name, func(t *testing.T) { sc.run(t, t.Name()+"/") })
	}
	for _, sc := range cases {
		if !sc.withoutKills {
			t.Run("kills/"+sc.name, func(t *testing.T) { c.repeatUnderKills(t, sc) })
		}
	}
}

// repeatUnderKills repeats a case without a pause, so that the kills interrupt even a short one.
func (c cluster) repeatUnderKills(t *testing.T, sc suiteCase) {
	var finished atomic.Bool
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer finished.Store(true)
		c.killLeaders(t)
	}()
	defer func() { <-done }()
	rounds := 0
	for ; !finished.Load() && !t.Failed(); rounds++ {
		sc.run(t, fmt.Sprintf("%s/%d/", t.Name(), rounds))
	}
	t.Logf("%d rounds under %d leader kills", rounds, killsPerCase)
}

func (c cluster) killLeaders(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), killsPerCase*clustertest.ReadyTimeout)
	defer cancel()
	for range killsPerCase {
		time.Sleep(killInterval)
		if _, err := c.KillLeader(ctx); !assert.NoError(t, err) {
			return
		}
	}
}
