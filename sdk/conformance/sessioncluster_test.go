//go:build unix

package conformance

import (
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// TestSessions has the cases that need a cluster to themselves. Each leaves it for the next.
func TestSessions(t *testing.T) {
	sdks := enabledSDKs(t)
	machine.take(t)
	c := startCluster(t, currentVersion(t))
	drivers := startDrivers(t, sdks, c)

	t.Run("volume", func(t *testing.T) { testVolume(t, c, drivers) })
	if contenders := withLocks(drivers); len(contenders) > 0 {
		t.Run("contention", func(t *testing.T) { testContention(t, c, contenders) })
	}
	t.Run("leader kills", func(t *testing.T) { testSessionFailover(t, c, drivers) })
	t.Run("restore", func(t *testing.T) { testSessionRestore(t, c, drivers) })
}

func withLocks(drivers []*driver) []*driver {
	return slices.DeleteFunc(slices.Clone(drivers), func(d *driver) bool { return d.basic })
}

// usage is what the cluster retains for its clients.
type usage struct{ inboxRecords, clients, tombstones, answers, answerBytes int }

// usage reads the metrics of a node that has applied every acknowledged write.
func (c *cluster) usage(t *testing.T) usage {
	c.catchUp(t)
	metrics := c.asRoot(t, http.MethodGet, "/metrics", "")
	gauge := func(name string) int { return metric(t, metrics, name) }
	return usage{gauge("inbox_records"), gauge("clients"), gauge("tombstones"), gauge("answers"), gauge("answer_bytes")}
}

// metric returns the value of a metric without labels.
func metric(t *testing.T, metrics httpResponse, name string) int {
	match := regexp.MustCompile(`(?m)^kvonce_` + name + ` (.*)$`).FindStringSubmatch(string(metrics.body))
	require.NotNil(t, match, name)
	value, err := strconv.ParseFloat(match[1], 64)
	require.NoError(t, err)
	return int(value)
}

// expireClients removes the registrations that kvclient has left, and returns what remains.
func (c *cluster) expireClients(t *testing.T) (remaining usage) {
	eventually(t, "no client is registered", func() bool {
		var page struct{ Clients []struct{ ID string } }
		c.getJSON(t, "/v1/clients", &page)
		for _, registered := range page.Clients {
			c.expire(t, registered.ID)
		}
		remaining = c.usage(t)
		return remaining.clients == 0
	})
	return remaining
}

// testVolume checks that the cluster retains the same after every batch of concurrent writes.
func testVolume(t *testing.T, c *cluster, drivers []*driver) {
	before := c.expireClients(t)
	require.Equal(t, usage{inboxRecords: before.inboxRecords, tombstones: before.tombstones}, before)
	for _, d := range drivers {
		batches, size := slow.Size(2, 4), 250
		// The other SDKs share one run of the suite, which has no time for 100,000 writes from each.
		if os.Getenv("KVONCE_CONFORMANCE_FULL") != "" || (slow.Full() && d.name == "java") {
			batches, size = 50, 2000
		}
		// With this TTL, no keepalive acknowledges the last write before it is counted.
		s, key := connect(t, d, c).session(object{"ttl_ms": (24 * time.Hour).Milliseconds()}), "volume/"+d.name
		started := time.Now()
		var first usage
		for batch := range batches {
			values := s.increments(key, size-1, 16)
			requireConsecutive(t, values, batch*size+1, size-1)
			s.increment(key).returns(strconv.Itoa((batch + 1) * size)) // acknowledges all others
			if batch == 0 {
				first = c.usage(t)
				require.Equal(t, usage{inboxRecords: before.inboxRecords, clients: 1, tombstones: before.tombstones,
					answers: 1, answerBytes: first.answerBytes}, first)
			}
			got := c.usage(t)
			require.InDelta(t, first.answerBytes, got.answerBytes, 8, "only the integers in the response may grow")
			got.answerBytes = first.answerBytes
			require.Equal(t, first, got)
		}
		t.Logf("%s: %d writes in %v, with %+v", d.name, batches*size, time.Since(started), first)
		s.send("close").succeeds()
		require.Equal(t, before, c.usage(t))
	}
	connect(t, drivers[0], c).put("volume/keyed", "", withKey("volume")).succeeds()
	require.Equal(t, before.inboxRecords+1, c.usage(t).inboxRecords, "a write with an idempotency key keeps a record")
}

// requireConsecutive checks that each of count increments returned its own value.
func requireConsecutive(t *testing.T, values []string, first, count int) {
	var want []string
	for i := range count {
		want = append(want, strconv.Itoa(first+i))
	}
	require.Equal(t, slices.Sorted(slices.Values(want)), slices.Sorted(slices.Values(values)))
}

// testSessionFailover kills leaders while several workers share each session. If the SDK has locks,
// they write through one, which must survive.
func testSessionFailover(t *testing.T, c *cluster, drivers []*driver) {
	const key = "failover/counter"
	var locks []lock
	var writers []*client
	for _, d := range drivers {
		writer := connect(t, d, c).session()
		if !d.basic {
			l := writer.lock("failover/" + d.name)
			l.held()
			locks, writer = append(locks, l), l.client
		}
		writers = append(writers, writer)
	}
	var values []string
	for range 2 {
		leader := clustertest.WaitReady(t, c.Cluster)
		var writes []*call
		for _, writer := range writers {
			writes = append(writes, writer.send("increments", object{"key": key, "workers": 8}))
		}
		for _, w := range writes {
			w.await("written")
		}
		c.kill(t, leader)
		for _, w := range writes {
			w.proceed()
			values = append(values, resultOf[[]string](w)...)
		}
		c.start(t, leader)
	}
	requireConsecutive(t, values, 1, len(values))
	require.Equal(t, strconv.Itoa(len(values)), c.value(t, key))
	for _, l := range locks {
		l.unlock().succeeds()
	}
}

// testSessionRestore checks that no write from before a restore is sent again as a new one.
func testSessionRestore(t *testing.T, c *cluster, drivers []*driver) {
	var afterwards []func()
	for _, d := range drivers {
		e := newEnv(t, c, d)
		proxied, p := e.proxied()
		s, interrupted, key := e.session(), proxied.session(), e.key("counter")
		lifetime := s.putEphemeral(e.key("member"))
		if !d.basic {
			l := s.lock(e.key("lock"))
			l.held()
			afterwards = append(afterwards, func() { l.send("wait_lost").succeeds() })
		}
		s.increment(key).returns("1")
		p.always(txnRoute, dropRequest)
		write := interrupted.increment(key, object{"timeout_ms": (2 * waitTimeout).Milliseconds()})
		eventually(t, "the write is sent", func() bool { return len(p.received(txnRoute)) > 0 })
		afterwards = append(afterwards, func() {
			p.heal()
			write.failsWith(failure{Code: "WRONG_CLUSTER", Outcome: "unknown"})
			interrupted.resolve(write).failsWith(failure{Code: "WRONG_CLUSTER", Outcome: "unknown"})
			interrupted.increment(key).returns("2")
			// This is unknown only if it first meets a connection to the old cluster.
			if err := s.put(e.key("probe"), "").decode(new(any)); err != nil {
				require.ErrorContains(t, err, "Code:WRONG_CLUSTER Outcome:unknown")
			}
			lifetime.send("check").failsWith(ephemeralLost)
			s.increment(key).returns("3")
		})
	}
	c.backUpAndRestore(t)
	for _, d := range withLocks(drivers) {
		connect(t, d, c).session().lock("restored", object{"wait_ms": 0}).acquisition.failsWith(failure{Code: "LOCKS_SUSPENDED"})
	}
	for _, verify := range afterwards {
		verify()
	}
}

// testForkedSession runs sdk/python/tests/session_fork.py with threads, and again with gevent.
func testForkedSession(t *testing.T, c *cluster, python string) {
	t.Parallel()
	runConcurrently(t, map[string]string{"threads": "threads", "gevent": "gevent"}, func(t *testing.T, mode string) {
		p := project{t: t, dir: t.TempDir(), env: []string{"KVONCE_TOKEN=" + c.tokens["app"]}}
		script := doctest.Path(t, "sdk/python/tests/session_fork.py")
		require.Equal(t, "child passed\nparent passed\n", p.run(python, "-B", script, mode, strings.Join(c.urls(), ","), c.caFile()))
	})
}
