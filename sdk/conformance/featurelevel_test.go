//go:build unix

package conformance

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// startClusterAtLevel7 starts a cluster that holds its feature level, also across an upgrade.
func startClusterAtLevel7(t *testing.T, programs released.Programs) *cluster {
	c := startCluster(t, programs, append(clustertest.Steady(), "--hold-feature-level=7")...)
	c.awaitFeatureLevel(t, 7)
	require.EqualValues(t, 7, c.featureLevel(t))
	return c
}

// testBelowLevel8 uses the features of level 8 at each stage of an upgrade from the last release,
// while the cluster is held at level 7.
func testBelowLevel8(t *testing.T, c *cluster, drivers []*driver) {
	check := func(stage string, n *localcluster.Node) {
		for _, d := range drivers {
			t.Run(stage+"/"+d.name, func(t *testing.T) {
				requireLevel8Rejected(newEnv(t, c, d), "https://"+n.HTTPAddress())
			})
		}
	}
	upgrade := func(n *localcluster.Node) {
		require.NoError(t, n.Restart(t.Context()))
		clustertest.WaitReady(t, c.Cluster)
	}

	leader, _, err := c.Leader(t.Context())
	require.NoError(t, err)
	followers := slices.DeleteFunc(slices.Clone(c.members), func(n *localcluster.Node) bool { return n == leader })
	check("old node", followers[0])

	c.programs = currentVersion(t)
	upgrade(followers[0])
	check("new follower", followers[0])

	upgrade(followers[1])
	upgrade(leader)
	check("new nodes", leader)
}

func requireLevel8Rejected(e *env, endpoint string) {
	features := map[string]func(*env) object{
		"put_next": func(e *env) object { return e.counting(putNextOp(e.key("history/"), "entry")) },
		"relation": func(e *env) object {
			return e.counting().with(object{"compare": []object{{"key": e.key("balance"), "op": ">=", "number": "0"}}})
		},
	}
	each(e, features, func(e *env, feature func(*env) object) {
		e.client = e.connect(object{"endpoints": []string{endpoint}})
		requireWritesTooNew(e, feature(e))
		requireMessagesTooNew(e, feature(e))
	})
}

func requireWritesTooNew(e *env, txn object) {
	for _, w := range []*client{e.client, e.session()} {
		got := w.send("txn", txn).failsWith(failure{Code: "UNKNOWN_COMMAND"})
		require.NotEqual(e, "unknown", got.Outcome, got.Message)
		require.Contains(e, got.Message, "upgrade")
		w.put(e.key("next"), "the writer still works").succeeds()
	}
	require.Nil(e, e.increment(e.key("next")).failsWith(failure{Code: "NOT_A_NUMBER"}).Key)
}

func requireMessagesTooNew(e *env, txn object) {
	e.process(e.client, txn).failsWith(failure{Code: "UNKNOWN_COMMAND", Action: "retry"})

	items := e.items(3)
	items[1]["txn"] = txn
	e.processBatch(e.client, items).settles("ack 1", "retry UNKNOWN_COMMAND", "ack 2")

	for name, m := range modes {
		got := e.once(e.unique, name, m.options, object{"max_attempts": 1}, staging(txn)).
			failsWith(failure{Code: "HANDLER_FAILED", Action: "retry"})
		require.Contains(e, got.Message, "UNKNOWN_COMMAND")
		record := e.cluster.message(e.T, e.unique, name)
		if m.reruns {
			require.Equal(e, "released", record.State)
			require.Zero(e, record.Failures)
		} else {
			require.Equal(e, "uncertain", record.State, "the function may have had its side effect")
		}
	}
	require.Equal(e, "2", e.counter())
}
