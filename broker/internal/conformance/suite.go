package conformance

import (
	"sync"
	"testing"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// mode is the kind of handler that a case's workers run.
type mode int

const (
	transactional mode = iota // only the transaction is checked; the handler may also run for duplicates
	external                  // the downstream call is a side effect, under client.WithExternal
)

// testCase injects a fault, confirms that it affected messages in flight, and checks the ledger.
type testCase struct {
	name string
	mode mode
	run  func(*scenario)
}

// isolatedCases affect only their own queue and consumer, so they run concurrently.
var isolatedCases = []testCase{
	{"duplicates", transactional, duplicates},
	{"duplicates-external", external, duplicates},
	{"hot-key", transactional, hotKey},
	{"poison", transactional, poisonMessages},
	{"slow-handler", external, slowHandler},
	{"dependency-outage", external, dependencyOutage},
	{"sigterm", transactional, gracefulShutdown},
	{"sigterm-drain-timeout", external, drainTimeout},
	{"sigkill", external, workerCrash},
	{"broker-disconnect", transactional, brokerDisconnect},
	{"rebalance", transactional, rebalance},
	{"rebalance-external", external, rebalance},
	{"pause", external, pauseAndResume},
	{"retry-and-redrive", transactional, retryAndRedrive},
	{"detects-early-ack", transactional, detectEarlyAck},
}

// clusterCases disturb the whole cluster, so they run one at a time.
var clusterCases = []testCase{
	{"full-inbox", transactional, fullInbox},
	{"leader-kills", transactional, leaderKills},
	{"leader-kills-external", external, leaderKills},
}

// Run runs every case as a subtest and returns when all have finished. It is a slow test.
func Run(t *testing.T, driver Driver) {
	slow.Test(t)
	c := startCluster(t)
	run := func(test testCase) {
		t.Run(test.name, func(t *testing.T) { test.run(newScenario(t, c, driver, test.name, test.mode)) })
	}
	// Use goroutines instead of t.Parallel, which would run only one case per CPU although the
	// cases spend most of their time waiting.
	var running sync.WaitGroup
	for _, test := range isolatedCases {
		running.Go(func() { run(test) })
	}
	running.Wait()
	for _, test := range clusterCases {
		run(test)
	}
}
