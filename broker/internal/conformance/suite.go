package conformance

import (
	"cmp"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// mode is the kind of handler that a case's workers run.
type mode int

const (
	transactional mode = iota // only the transaction is checked; the handler runs again after a crash
	external                  // the downstream call is a side effect, under client.WithExternal
)

// testCase injects a fault, confirms that it affected messages in flight, and checks the ledger.
type testCase struct {
	name string
	mode mode
	run  func(*scenario)
}

// portableCases need only the methods of [Store]. With another store, all are transactional.
var portableCases = []testCase{
	{"duplicates", transactional, duplicates},
	{"poison", transactional, poisonMessages},
	{"slow-handler", external, slowHandler},
	{"sigterm", transactional, gracefulShutdown},
	{"sigterm-drain-timeout", external, drainTimeout},
	{"sigkill", external, workerCrash},
	{"broker-disconnect", transactional, brokerDisconnect},
	{"rebalance", transactional, rebalance},
	{"crash-loop", transactional, crashLoop},
	{"random-kills", transactional, randomKills},
	{"outage-breaker", transactional, breakerOutage},
	{"outage-retry-later", external, retryLaterOutage},
	{"replay", transactional, replay},
	{"detects-early-ack", transactional, detectEarlyAck},
}

// pauseCase needs the cluster. It shows that an adapter can hold messages back without using up
// their deliveries, so it runs with every broker.
var pauseCase = testCase{"pause", external, pauseAndResume}

// inboxCases need the cluster, but affect only their own consumer.
var inboxCases = []testCase{
	{"duplicates-external", external, duplicates},
	{"hot-key", transactional, hotKey},
	{"crash-loop-external", external, crashLoop},
	{"random-kills-external", external, randomKills},
	{"outage-breaker-external", external, breakerOutage},
	{"stuck-message", external, stuckMessage},
	{"rebalance-external", external, rebalance},
	pauseCase,
}

// clusterCases disturb the whole cluster, so they run one at a time.
var clusterCases = []testCase{
	{"full-inbox", transactional, fullInbox},
	{"leader-kills", transactional, leaderKills},
	{"leader-kills-external", external, leaderKills},
}

// Run runs the cases as subtests and returns when all have finished. It is a slow test.
func Run(t *testing.T, driver Driver) {
	slow.Test(t)
	c := startCluster(t)
	if driver.Costly && !slow.Full() {
		runConcurrently(t, driver, c, append(slices.Clone(portableCases), pauseCase), 0)
		return
	}
	runConcurrently(t, driver, c, slices.Concat(portableCases, inboxCases), 0)
	for _, test := range clusterCases {
		test.runWith(t, driver, c)
	}
}

// RunWithStore is like [Run], but runs only the cases that do not concern the cluster, and starts
// none. TestMain must call [MainWithStore].
func RunWithStore(t *testing.T, driver Driver, store Store) {
	RunWith(t, driver, Subject{Store: store})
}

// Subject describes the workers under test.
type Subject struct {
	// Store is where they record their keys. If it is nil, a cluster is started.
	Store Store
	// External makes their downstream call a side effect in a mixed run. It needs the cluster.
	External bool
	// Command starts a worker in any language, which must follow README.md. If it is nil, the test
	// binary is the worker.
	Command []string
	// Lacks names the cases and events that need something which the workers do not offer.
	Lacks []string
	// Selects chooses among the remaining scripted cases. If it is nil, they all run.
	Selects func(name string) bool
	// Parallel limits how many cases run at once, for workers that are costly to start. 0 is no limit.
	Parallel int
}

func (w Subject) store(t *testing.T) Store {
	if w.Store == nil {
		return startCluster(t)
	}
	return w.Store
}

func (w Subject) mode() mode {
	if w.External {
		return external
	}
	return transactional
}

// cases returns those of the given cases that the workers must pass.
func (w Subject) cases(all []testCase) (cases []testCase) {
	for _, c := range all {
		if slices.Contains(w.Lacks, c.name) || (w.Selects != nil && !w.Selects(c.name)) {
			continue
		}
		if w.Store != nil {
			c.mode = transactional
		}
		cases = append(cases, testCase{c.name, c.mode, func(s *scenario) {
			s.command = w.Command
			c.run(s)
		}})
	}
	return cases
}

// RunWith runs the cases that apply to the subject's store. It is a slow test.
func RunWith(t *testing.T, driver Driver, subject Subject) {
	slow.Test(t)
	concurrent, sequential := subject.cases(portableCases), []testCase(nil)
	if subject.Store == nil {
		concurrent, sequential = append(concurrent, subject.cases(inboxCases)...), subject.cases(clusterCases)
	}
	require.NotEmpty(t, concurrent)
	store := subject.store(t)
	runConcurrently(t, driver, store, concurrent, subject.Parallel)
	for _, test := range sequential {
		test.runWith(t, driver, store)
	}
}

// runConcurrently uses goroutines instead of t.Parallel, which would run only one case per CPU
// although the cases spend most of their time waiting. A limit of 0 runs all cases at once.
func runConcurrently(t *testing.T, driver Driver, store Store, cases []testCase, limit int) {
	var running sync.WaitGroup
	slots := make(chan struct{}, cmp.Or(limit, len(cases)))
	for _, test := range cases {
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			test.runWith(t, driver, store)
		})
	}
	running.Wait()
}

func (c testCase) runWith(t *testing.T, driver Driver, store Store) {
	t.Run(c.name, func(t *testing.T) { c.run(newScenario(t, store, driver, c.name, c.mode)) })
}
