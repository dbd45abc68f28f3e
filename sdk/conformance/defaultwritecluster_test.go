//go:build unix

package conformance

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

// TestDefaultWrites has the cases that need a cluster to themselves, because they measure it, change
// its settings or replace it. Each leaves it for the next.
func TestDefaultWrites(t *testing.T) {
	sdks := enabledSDKs(t)
	machine.take(t)
	c := startCluster(t, currentVersion(t), clustertest.Steady()...)
	g := group{c, startDrivers(t, sdks, c)}

	// The other cases run while these registrations wait for their expiry.
	idle := startIdleWriters(t, g)
	t.Run("reading transactions", func(t *testing.T) { testReadingTransactions(t, g) })
	t.Run("volume", func(t *testing.T) { testDefaultWriteVolume(t, g) })
	t.Run("small window", func(t *testing.T) {
		defer c.set(t, fsm.Window, 4)()
		g.run(t, testSmallWindow)
	})
	t.Run("response quota", func(t *testing.T) {
		defer c.set(t, fsm.ClientAnswerBytes, responseQuota)()
		g.run(t, testResponseQuota)
	})
	t.Run("full registry", func(t *testing.T) { testFullRegistry(t, g) })
	t.Run("idle expiry", func(t *testing.T) { testIdleExpiry(t, g, idle) })
	t.Run("restore", func(t *testing.T) { testWritesAfterRestore(t, g) })
	t.Run("wipe", func(t *testing.T) { testWritesAfterWipe(t, g) })
}

// group is a cluster with one driver for each SDK.
type group struct {
	cluster *cluster
	drivers []*driver
}

// run runs a test for all drivers at once, and waits for it.
func (g group) run(t *testing.T, test func(*env)) {
	byName := map[string]*driver{}
	for _, d := range g.drivers {
		byName[d.name] = d
	}
	runConcurrently(t, byName, func(t *testing.T, d *driver) { test(newEnv(t, g.cluster, d)) })
}

// set changes a setting, and returns a function that resets it to its default.
func (c *cluster) set(t *testing.T, setting fsm.Setting, value uint64) (reset func()) {
	name := fsm.SettingInfos()[setting].Name
	store := func(value uint64) { c.kvclient(t, "settings", "set", fmt.Sprintf("%s=%d", name, value)) }
	store(value)
	return func() { store(fsm.DefaultSettings()[setting]) }
}

func testReadingTransactions(t *testing.T, g group) {
	before := g.cluster.usage(t)
	g.run(t, func(e *env) {
		c, p := e.proxied()
		get := e.fill("key", 1)
		p.next(txnRoute, lostResponses...)
		for _, exists := range []bool{true, false} {
			compare := []object{{"key": e.key("key"), "exists": exists}}
			txn := object{"compare": compare, "then": []object{get}, "else": []object{get, get}}
			got := resultOf[txnResult](c.send("txn", txn))
			require.Equal(e, exists, got.Succeeded)
			require.Equal(e, "v", string(got.Results[0].Entry.Value))
		}
		require.Equal(e, []string{txnRoute}, p.uris())
		require.Empty(e, p.keyed())
	})
	after := g.cluster.usage(t)
	require.Equal(t, before.inboxRecords, after.inboxRecords)
	require.LessOrEqual(t, after.answers, before.answers)

	g.run(t, func(e *env) {
		for size := 1; size <= 2; size++ {
			got := resultOf[txnResult](e.send("txn", object{"then": []object{e.fill("key", size)}}, withKey(e.unique)))
			require.Equal(e, "v", string(got.Results[0].Entry.Value), "a caller's key must store the response")
		}
	})
}

// uris returns the different URIs that the proxy has received, in sorted order.
func (p *proxy) uris() (uris []string) {
	for _, r := range p.received(anyRoute) {
		uris = append(uris, r.uri)
	}
	slices.Sort(uris)
	return slices.Compact(uris)
}

func testDefaultWriteVolume(t *testing.T, g group) {
	const writes = 300
	defer g.cluster.set(t, fsm.HTTPKeyRecords, 100)()
	before, proposedBefore := g.cluster.usage(t), g.cluster.proposals(t)
	requests := make(chan int, len(g.drivers))
	g.run(t, func(e *env) {
		c, p := e.proxied()
		requireConsecutive(e.T, c.increments(e.key("counter"), writes, 4), 1, writes)
		require.Len(e, distinct("sequence", p.received(incrementRoute)), writes)
		require.Equal(e, 1, p.registrations())
		require.Len(e, p.received(anyRoute), len(p.received(incrementRoute))+len(p.received(registerRoute)))
		require.Less(e, len(p.received(registerRoute)), writes/10)
		requests <- len(p.received(anyRoute))
	})
	require.Equal(t, before.inboxRecords, g.cluster.usage(t).inboxRecords)

	// The requests include retries. The margin is for the entries that advance cluster time.
	close(requests)
	allowed := writes / 2
	for n := range requests {
		allowed += n
	}
	proposed := g.cluster.proposals(t) - proposedBefore
	t.Logf("%d writes took %d proposals", writes*len(g.drivers), proposed)
	require.LessOrEqual(t, proposed, allowed, "each request must cost one commit")
}

// proposals returns how many requests the nodes have proposed to Raft.
func (c *cluster) proposals(t *testing.T) (total int) {
	for _, endpoint := range c.urls() {
		response, err := c.exchangeWith(t.Context(), endpoint, httpRequest{http.MethodGet, "/metrics", c.rootHeader(), nil})
		require.NoError(t, err)
		total += metric(t, response, "proposals_total")
	}
	return total
}

func testSmallWindow(e *env) {
	const writes = 50
	c, p := e.proxied()
	requireConsecutive(e.T, c.increments(e.key("counter"), writes, writes), 1, writes)

	// Unresolved writes fill the window whatever the timing.
	for range 6 {
		p.unresolved(c, hideOutcome, e.addOne())
	}
	c.perform(e.addOne()).returns(strconv.Itoa(writes + 7))
	require.Empty(e, p.keyed())
}

// responseQuota holds about as many responses of 10 kB as the default quota holds of 600 kB.
const responseQuota = 128 << 10

// An unresolved write keeps all later responses of its registration stored, so waiting for space
// would never end.
func testResponseQuota(e *env) {
	const writes, size = 30, 10_000
	c, p := e.proxied()
	k := p.unresolved(c, hideOutcome, e.addOne())
	txn := e.counting(e.fill("large", size))
	// The first large response retires the registration, so all writes must be numbered before it.
	numbered := make(chan struct{})
	p.always(txnRoute, holdUntil(numbered))
	var calls []*call
	for range writes {
		calls = append(calls, c.send("txn", txn))
	}
	eventually(e.T, "all writes have a number", func() bool {
		sequences := map[string]bool{}
		for _, r := range p.received(txnRoute) {
			sequences[r.parameter("sequence")] = true
		}
		return len(sequences) >= writes
	})
	close(numbered)
	var values []string
	for _, write := range calls {
		results := resultOf[txnResult](write).Results
		require.Equal(e, size, len(results[1].Entry.Value))
		values = append(values, results[0].Number)
	}
	requireConsecutive(e.T, values, 2, writes)
	require.NotEmpty(e, p.keyed(), "the quota was not reached")
	c.repeat(e.addOne(), k).returns("1")

	e.send("txn", e.counting(e.fill("larger", 2*responseQuota))).
		failsWith(failure{Code: "ANSWER_TOO_LARGE", Outcome: "not_applied"})
	require.Equal(e, strconv.Itoa(1+writes), e.counter())
}

func testFullRegistry(t *testing.T, g group) {
	type writer struct {
		env    *env
		client *client
		proxy  *proxy
	}
	var writers []writer
	for _, d := range g.drivers {
		e := newEnv(t, g.cluster, d)
		e.put(e.key("occupant"), "").succeeds()
		c, p := e.proxied()
		writers = append(writers, writer{e, c, p})
	}
	const writes = 5
	reset := g.cluster.set(t, fsm.MaxClients, 1)
	for _, w := range writers {
		requireConsecutive(t, w.client.increments(w.env.key("counter"), writes, 2), 1, writes)
		require.Len(t, w.proxy.keyed(), writes)
		eventually(t, w.env.driver.name+" warns that it uses keys", func() bool {
			return strings.Contains(w.env.driver.stderr.String(), "an idempotency key, because the client registry")
		})
	}
	reset()
	for _, w := range writers {
		awaitSequencedWrites(w.env, w.client, w.proxy)
	}
}

// idleWriter is a client whose registration has a short TTL, and an applied write that is unresolved.
type idleWriter struct {
	env    *env
	client *client
	ticket ticket
}

func startIdleWriters(t *testing.T, g group) (writers []idleWriter) {
	defer g.cluster.set(t, fsm.ClientTTL, uint64(shortLease.Milliseconds()))()
	for _, d := range g.drivers {
		e := newEnv(t, g.cluster, d)
		c, p := e.proxied()
		writers = append(writers, idleWriter{e, c, p.unresolved(c, hideOutcome, e.addOne())})
	}
	return writers
}

// Without a tombstone, the cluster could not report that a new write under the old registration has
// never run. The client must therefore replace the registration in time.
func testIdleExpiry(t *testing.T, g group, writers []idleWriter) {
	defer g.cluster.set(t, fsm.MaxTombstones, 0)()
	for _, w := range writers {
		eventually(t, "the registration expires", func() bool { return !g.cluster.isRegistered(t, w.ticket.clientID) })
	}
	eventually(t, "no tombstone remains", func() bool { return g.cluster.usage(t).tombstones == 0 })
	for _, w := range writers {
		c := &client{t: t, driver: w.client.driver, name: w.client.name}
		c.perform(w.env.addOne()).returns("2")
		c.repeatFails(w.env.addOne(), w.ticket, failure{Code: "UNKNOWN_CLIENT", Outcome: "unknown"})
		require.Equal(t, "2", g.cluster.value(t, w.env.key("counter")))
	}
}

func (c *cluster) isRegistered(t *testing.T, clientID string) bool {
	id, err := strconv.ParseUint(clientID, 10, 64)
	require.NoError(t, err)
	var page struct{ Clients []struct{ ID string } }
	c.getJSON(t, fmt.Sprintf("/v1/clients?after=%d&limit=1", id-1), &page)
	return len(page.Clients) == 1 && page.Clients[0].ID == clientID
}

func testWritesAfterRestore(t *testing.T, g group) {
	var afterBackup, afterRestore []func()
	for _, d := range g.drivers {
		e := newEnv(t, g.cluster, d)
		c, p := e.proxied()
		backedUp := p.unresolved(c, hideOutcome, e.addOne())
		var lost ticket
		afterBackup = append(afterBackup, func() { lost = p.unresolved(c, hideOutcome, e.addOne()) })
		afterRestore = append(afterRestore, func() {
			c.repeat(e.addOne(), backedUp).returns("1")
			c.repeatFails(e.addOne(), lost, failure{Code: "WRONG_CLUSTER", Outcome: "unknown"})
			require.Equal(t, "1", e.counter())
			incrementDespite(e, c, "WRONG_CLUSTER").returns("2")
			awaitSequencedWrites(e, c, p)
		})
	}
	backup := g.cluster.backUp(t)
	runAll(afterBackup)
	g.cluster.restore(t, backup)
	runAll(afterRestore)
}

func testWritesAfterWipe(t *testing.T, g group) {
	// A client keeps its registration when the token in its file changes.
	tokenFile := filepath.Join(t.TempDir(), "token")
	saveToken := func() { require.NoError(t, os.WriteFile(tokenFile, []byte(g.cluster.tokens["app"]), 0o600)) }
	saveToken()
	credentials := object{"token": omitted{}, "token_file": tokenFile}
	var afterWipe []func()
	for _, d := range g.drivers {
		e := newEnv(t, g.cluster, d)
		c, p := e.proxied(credentials)
		lost := p.unresolved(c, hideOutcome, e.addOne())
		afterWipe = append(afterWipe, func() {
			p.always(anyRoute, passOnce)
			c.repeatFails(e.addOne(), lost, failure{Code: "WRONG_CLUSTER", Outcome: "unknown"})
			incrementDespite(e, c, "WRONG_CLUSTER").returns("1")
			awaitSequencedWrites(e, c, p)
		})
	}
	g.cluster.wipe(t)
	saveToken()
	runAll(afterWipe)
}

func runAll(steps []func()) {
	for _, step := range steps {
		step()
	}
}
