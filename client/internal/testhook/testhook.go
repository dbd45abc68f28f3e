// Package testhook lets tests in other packages reach two unexported parts of package client,
// which sets these variables. The tests that start nodes cannot be in that package, because a
// user's "go mod tidy" would then resolve the server's dependencies.
//
// Arguments of type any have types from package client. Package testclient has typed wrappers.
package testhook

// Load is what a consumer's combiners believe about concurrent calls.
type Load struct {
	// Callers counts the consumer's calls, and Committing those of all consumers of its client.
	Callers, Committing int64
	// InFlight counts the messages that were sent and have no response.
	InFlight int
	// Lingers makes a batch wait for those messages, as it does in Consumer.Run.
	Lingers bool
}

var (
	// DriverOf returns the *engine.Driver of a client, or of the internal client that owns a lock.
	DriverOf func(clientOrLock any) any
	// LookBusy makes an unused consumer behave as it would under a load. Real callers would leave
	// the members of a batch, and their order, to the scheduler.
	LookBusy func(consumer any, load Load)
)
