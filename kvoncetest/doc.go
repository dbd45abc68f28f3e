// Package kvoncetest runs a real kvonce cluster inside a test's process, and makes it fail on demand.
// It needs no binary and no fixed port.
//
//	func TestIncrementSurvivesALeaderCrash(t *testing.T) {
//		cluster := kvoncetest.Start(t, 3)
//		c := cluster.Client()
//
//		cluster.CrashLeaderBeforeNextResponse()
//		r, err := c.Increment(t.Context(), "visits", 1)
//
//		if err != nil || !r.Replayed || r.Value != 1 {
//			t.Fatalf("want the stored response with value 1, got %+v, %v", r, err)
//		}
//	}
//
// # Unknown outcomes
//
// A crashed node stays down until [Cluster.Restart]. Without a quorum, a call waits until its context
// is done, so give it a deadline. With one node, that shows what your code does with a write that
// was applied although its call failed:
//
//	cluster := kvoncetest.Start(t, 1)
//	c := cluster.Client()
//	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
//	defer cancel()
//
//	cluster.CrashLeaderBeforeNextResponse()
//	_, err := c.Increment(ctx, "visits", 1)
//	unknown, ok := errors.AsType[*client.UnknownError](err)
//	if !ok {
//		t.Fatalf("want an unknown outcome, got %v", err)
//	}
//	cluster.Restart()
//	r, err := unknown.Wait(t.Context()) // the stored response
//
// # Resources
//
// The nodes use real time, loopback listeners and a temporary directory, so they cannot run in a
// [testing/synctest] bubble. Clusters are independent, and parallel tests can each start their own.
//
// Everything stops when the test ends. The exception is that hashicorp/raft may leave a future
// unresolved when it shuts down, and the goroutine that waits for it remains. With goleak, pass
//
//	goleak.IgnoreTopFunction("github.com/hashicorp/raft.(*deferError).Error")
//
// # Dependencies
//
// This package links the server, so import it only from tests. If "go mod tidy" cannot find
// github.com/hashicorp/go-metrics/compat, another dependency has selected a version of go-metrics
// that Raft does not support. Pin the last one that it does:
//
//	go mod edit -replace github.com/hashicorp/go-metrics=github.com/hashicorp/go-metrics@v0.6.1
//
// Two of the server's libraries have side effects when they are linked. Prometheus imports [expvar],
// which adds /debug/vars to [net/http.DefaultServeMux]. The log store redirects the standard logger,
// and this package restores its defaults, so configure package [log] in TestMain, not in an init
// function of another package.
package kvoncetest
