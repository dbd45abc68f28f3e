// Package testhook lets tests in other packages reach a few unexported parts of package client,
// which sets these variables. The tests that start nodes cannot be in that package, because a
// user's "go mod tidy" would then resolve the server's dependencies.
//
// Arguments of type any have types from package client. Package testclient has typed wrappers.
package testhook

import (
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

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
	// DriverOf returns a client's *engine.Driver.
	DriverOf func(client any) any
	// OwnerOf returns the client that owns a lock's key.
	OwnerOf func(lock any) any
	// ClientOf returns a consumer's client.
	ClientOf func(consumer any) any
	// ForRun returns a copy of a consumer with the retry policy of Consumer.Run.
	ForRun func(consumer any) any
	// StoreOf returns what a consumer passes to the consumer loop.
	StoreOf func(consumer, handler any) consume.Store
	// LookBusy makes an unused consumer behave as it would under a load.
	LookBusy func(consumer any, load Load)
	// ReportResponse tells a queue what Consumer.Handle would after the response to an inbox call.
	// It tells it nothing after a grant.
	ReportResponse func(op string, response *kvoncev1.Response, queue consume.Delivery) error
	// OpOf wraps an operation for which the client has no constructor.
	OpOf func(op *kvoncev1.Op) any
)
