package conformance

import (
	"fmt"
	"slices"
	"testing"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// serverCases stop the broker's servers, so they run one at a time.
var serverCases = []testCase{
	{"broker-leader-kills", external, brokerLeaderKills},
	{"broker-rolling-restart", external, brokerRollingRestart},
}

// RunServerFaults stops the servers of a replicated broker under running workers. The driver must
// have KillLeader and RollingRestart. It is a slow test.
func RunServerFaults(t *testing.T, driver Driver) {
	slow.Test(t)
	c := startCluster(t)
	for _, test := range serverCases {
		test.runWith(t, driver, c)
	}
}

// brokerLeaderKills kills a leader twice while handlers are running.
func brokerLeaderKills(s *scenario) {
	s.startWorker()
	join(s)
	for range 2 {
		s.publishAndHold()
		restart := s.driver.KillLeader(s.t, s.name)
		workWithoutOneServer(s)
		restart()
	}
	s.requireBalance()
}

// brokerRollingRestart stops each server cleanly while handlers are running.
func brokerRollingRestart(s *scenario) {
	s.startWorker()
	join(s)
	s.publishAndHold()
	s.driver.RollingRestart(s.t, func() {
		workWithoutOneServer(s)
		s.publishAndHold()
	})
	s.downstream.set(always(accept))
	s.requireBalance()
}

// workWithoutOneServer lets the held handlers finish during the failover. The remaining servers must
// then deliver new messages, store a dead letter, and accept the acknowledgements.
func workWithoutOneServer(s *scenario) {
	name := fmt.Sprint("rejected-", len(s.ledger.poison))
	rejected := newMessage(name, name)
	s.downstream.set(only(reject, append(slices.Clone(s.ledger.poison), rejected)...))
	s.publishPoison(rejected)
	s.publish(s.newBacklog(size.backlog))
	s.waitForApplied(ids(s.ledger.healthy))
	s.waitFor("the acknowledgements", func() bool { return s.backlog() == 0 })
}
