//go:build unix

package conformance

import (
	"crypto/rand"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

// testCase runs once for each SDK.
type testCase struct {
	name string
	run  func(*env)
	// cancels reports whether the case needs an SDK whose calls can be cancelled.
	cancels bool
	// advanced reports whether the case needs a feature that a basic SDK lacks.
	advanced bool
	// entities reports whether the case needs an SDK whose messages can have an entity.
	entities bool
	// timed reports whether the SDK must act before a short lease or TTL expires. Such cases get a
	// driver of their own: on a busy machine, the others delay a driver's one thread by many seconds.
	timed bool
}

var cases = []testCase{
	{name: "values", run: testValues},
	{name: "keys", run: testKeys},
	{name: "integers", run: testIntegers},
	{name: "invalid keys", run: testInvalidKeys},
	{name: "list", run: testList},
	{name: "compare and swap", run: testCompareAndSwap},
	{name: "transactions", run: testTransactions},
	{name: "comparisons", run: testComparisons},
	{name: "reverse list", run: testReverseList},
	{name: "keep TTL", run: testKeepTTL},
	{name: "refresh", run: testRefresh},
	{name: "TTL operations in messages", run: testTTLsInMessages},
	{name: "TTL operations under a lock", run: testFencedTTLs, advanced: true},
	{name: "inclusive comparisons", run: testInclusiveComparisons},
	{name: "put next", run: testPutNext},
	{name: "put next after lost responses", run: testPutNextAfterLostResponses},
	{name: "put next under a lock", run: testFencedPutNext, advanced: true},
	{name: "put next in messages", run: testPutNextInMessages},
	{name: "put next permissions", run: testPutNextPermissions},
	{name: "list after a key", run: testListAfter},
	{name: "failed key", run: testFailedKey},
	{name: "failed key in messages", run: testFailedKeyInMessages},
	{name: "failed key in a handler", run: testFailedKeyInHandler},
	{name: "unknown operation", run: testUnknownOperation},
	{name: "unknown operation in the words of 0.11.0", run: testUnknownOperationTexts},
	{name: "unknown operation in a message", run: testUnknownOperationInMessage},
	{name: "unknown then an older node", run: testUnknownThenOlderNode},

	{name: "endpoints", run: testEndpoints},
	{name: "unreachable cluster", run: testUnreachableCluster},
	{name: "authentication", run: testAuthentication},
	{name: "token rotation", run: testTokenRotation},
	{name: "untrusted CA", run: testUntrustedCA},
	{name: "redirect", run: testRedirect},

	{name: "idempotency key", run: testIdempotencyKey},
	{name: "lost write responses", run: testLostWriteResponses},
	{name: "read timeout", run: testReadTimeout},
	{name: "unknown outcome", run: testUnknownOutcome},
	{name: "unknown then rejected", run: testUnknownThenRejected},
	{name: "cancelled write", run: testCancelledWrite, cancels: true},

	{name: "watch selection", run: testWatchSelection, advanced: true},
	{name: "watch listing then changes", run: testListingThenChanges, advanced: true},
	{name: "watch cut connections", run: testCutConnections, advanced: true},
	{name: "watch reset", run: testWatchReset, advanced: true},
	{name: "watch revoked token", run: testWatchRevokedToken, advanced: true},
	{name: "consistent listing", run: testConsistentListing, advanced: true},

	{name: "once duplicates", run: testDuplicates},
	{name: "once keys", run: testMessageKeys},
	{name: "once in progress", run: testInProgress},
	{name: "once conflict", run: testConflict},
	{name: "once exception", run: testException, timed: true},
	{name: "once resolved by an operator", run: testResolve, timed: true},
	{name: "once long exception", run: testLongException},
	{name: "once unreported exception", run: testUnreportedException},
	{name: "once nested error", run: testNestedError},
	{name: "once not sent", run: testNotSent},
	{name: "once unstorable result", run: testUnstorableResult},
	{name: "once expired result", run: testExpiredResult},
	{name: "once unknown status", run: testUnknownStatus},
	{name: "once lost responses", run: testLostOnceResponses},
	{name: "once unconfirmed completion", run: testUnconfirmedCompletion},
	{name: "once completion after an outage", run: testCompletionAfterOutage},
	{name: "once attempt limit", run: testAttemptLimit},
	{name: "once maybe sent", run: testMaybeSent},
	{name: "once give up", run: testGiveUp},
	{name: "once provider retries", run: testProviderRetries},
	{name: "once declined", run: testDeclined},
	{name: "once cancelled before start", run: testCancelledBeforeStart, cancels: true},
	{name: "once cancelled after success", run: testCancelledAfterSuccess, cancels: true},

	{name: "process", run: testProcess},
	{name: "process rejected", run: testProcessRejected},
	{name: "expired failed comparison", run: testExpiredFailedComparison},
	{name: "oversized argument", run: testOversizedArgument},
	{name: "once transaction", run: testStagedTransaction},
	{name: "once transaction without result", run: testTransactionWithoutResult},
	{name: "once transaction rejected", run: testRejectedTransaction},
	{name: "stopped message", run: testStoppedMessage},
	{name: "imported keys", run: testImportedKeys},

	{name: "batch", run: testBatch},
	{name: "batch splitting", run: testBatchSplitting},
	{name: "batch fallback", run: testBatchFallback},
	{name: "batch malformed responses", run: testBatchMalformedResponses},
	{name: "batch lost then rejected", run: testBatchLostThenRejected},
	{name: "batch lost then partly run", run: testBatchLostThenPartlyRun},
	{name: "batch large responses", run: testBatchLargeResponses},
	{name: "batch outage", run: testBatchOutage},
	{name: "batch cancelled", run: testCancelledBatch, cancels: true},
	{name: "batch entity order", run: testBatchEntityOrder, entities: true},

	{name: "once lease renewal", run: testLeaseRenewal, timed: true},
	{name: "once lease lost", run: testLeaseLost, timed: true},
	{name: "once lease expired on arrival", run: testLeaseExpiredOnArrival},
	{name: "once killed worker", run: testKilledWorker},
	{name: "once paused worker", run: testPausedWorker},
	{name: "once late completion", run: testLateCompletion},
}

func allCases() []testCase { return slices.Concat(cases, defaultWriteCases, ticketCases, sessionCases) }

// env is the environment of one test case. The cluster and the driver are shared with other cases.
type env struct {
	*testing.T
	*client
	cluster *cluster
	// unique is the case's own key prefix and consumer name.
	unique string
}

func newEnv(t *testing.T, c *cluster, d *driver) *env {
	return &env{T: t, client: connect(t, d, c), cluster: c, unique: rand.Text()}
}

// each concurrently runs one subtest per variant, and gives every subtest its own env.
func each[T any](e *env, variants map[string]T, test func(*env, T)) {
	runConcurrently(e.T, variants, func(t *testing.T, variant T) { test(newEnv(t, e.cluster, e.driver), variant) })
}

func (e *env) key(name string) string  { return e.unique + "/" + name }
func (e *env) value(key string) string { return e.cluster.value(e.T, key) }

// messageKey is the key of the single message that a test case uses.
const messageKey = "message"

// deliver delivers the case's message through a client.
func (e *env) deliver(c *client, options ...object) *call {
	return c.once(e.unique, messageKey, options...)
}

func (e *env) message() message { return e.cluster.message(e.T, e.unique, messageKey) }

func (e *env) connect(options ...object) *client {
	return connect(e.T, e.driver, e.cluster, options...)
}

// proxied returns a client whose only endpoint is a new proxy.
func (e *env) proxied(options ...object) (*client, *proxy) {
	p := startProxy(e.T, e.cluster, e.cluster.certs)
	return e.connect(append(options, object{"endpoints": []string{p.url}})...), p
}

// releasing returns a client for a delivery that releases its message. After a stall, a second
// attempt at its begin request could otherwise arrive later than the release, and get a new grant.
func (e *env) releasing() *client {
	c, p := e.proxied()
	p.coalesceBegins()
	return c
}

// timeOutAfter runs a call that must fail after its proxy has received n requests for a route. It
// returns the env, the proxy and the failed call. On a loaded machine, the timeout can expire
// before the requests are sent. In that case the call is repeated with a new env, a new proxy and
// twice the timeout.
func timeOutAfter(e *env, n int, route string, start func(e *env, c *client, p *proxy) *call) (*env, *proxy, *call) {
	e.Helper()
	for timeout := shortTimeout; ; timeout *= 2 {
		c, p := e.proxied(object{"timeout_ms": timeout.Milliseconds()})
		began := time.Now()
		call := start(e, c, p)
		got := call.fails()
		if len(p.received(route)) >= n {
			return e, p, call
		}
		require.Greater(e, time.Since(began), timeout/2, "%v failed early, without %d requests: %+v", call, n, got)
		require.Less(e, 2*timeout, waitTimeout, "%v did not send %d requests in %v: %+v", call, n, timeout, got)
		e = newEnv(e.T, e.cluster, e.driver)
	}
}

func startDrivers(t *testing.T, sdks []sdk, c *cluster) (drivers []*driver) {
	for _, s := range sdks {
		drivers = append(drivers, startDriver(t, s, c.caFile()))
	}
	for _, d := range drivers {
		connect(t, d, c).warmUp()
	}
	return drivers
}

// runCases starts the cases as parallel subtests.
func runCases(t *testing.T, c *cluster, drivers []*driver, selected []testCase) {
	timedDrivers := map[*driver]*driver{}
	for _, tc := range selected {
		for _, d := range drivers {
			if (tc.cancels && !d.cancellable) || (tc.advanced && d.basic) || (tc.entities && !d.entities) {
				continue
			}
			if tc.timed {
				if timedDrivers[d] == nil {
					timedDrivers[d] = startDrivers(t, []sdk{d.sdk}, c)[0]
				}
				d = timedDrivers[d]
			}
			t.Run(tc.name+"/"+d.name, func(t *testing.T) {
				d.turns.take(t)
				tc.run(newEnv(t, c, d))
			})
		}
	}
}

func TestConformance(t *testing.T) {
	sdks := enabledSDKs(t)
	c := startCluster(t, currentVersion(t), clustertest.Steady()...)
	drivers := startDrivers(t, sdks, c)
	runCases(t, c, drivers, allCases())
	if python := os.Getenv(pythonVariable); python != "" {
		t.Run("forked session", func(t *testing.T) { testForkedSession(t, c, python) })
	}
	t.Run("concurrent duplicates", func(t *testing.T) { testConcurrentDuplicates(t, c, drivers) })
	t.Run("shared tickets", func(t *testing.T) { testSharedTickets(t, c, drivers) })
	t.Run("shared messages", func(t *testing.T) { testSharedMessages(t, c, drivers) })
}
