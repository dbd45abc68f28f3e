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
// The client hides a lost response from your code, so the test above cannot find the most common
// mistake: repeating a call that has timed out. That takes an outage which outlasts the call's
// deadline. A crashed node stays down until [Cluster.Restart], so use one node:
//
//	cluster := kvoncetest.Start(t, 1)
//	c := cluster.Client(client.WithEagerRegistration())
//
//	cluster.CrashLeaderBeforeNextResponse()
//	time.AfterFunc(3*time.Second, cluster.Restart) // after the first deadline, before the last attempt
//	if err := charge(c); err != nil { // your code
//		t.Fatal(err)
//	}
//
// Its first write is applied, but fails with a [client.UnknownError]. Code that then repeats the call
// applies it twice, whereas code that calls the error's Wait method gets the stored response.
// Without a deadline or a restart, a call waits until "go test" times out. So does a client's Close.
//
// # Resources
//
// The nodes use real time, loopback listeners and a temporary directory, so they cannot run in a
// [testing/synctest] bubble. Clusters are independent, and parallel tests can each start their own.
// A fuzz target must start its own too, because it may not use the [testing.F].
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
