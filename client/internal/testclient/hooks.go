// Package testclient holds what the engine's tests and those with real nodes both need to drive a
// client and to check its results.
package testclient

import (
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/testhook"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// DriverOf returns a client's driver.
func DriverOf(c *client.Client) *engine.Driver { return testhook.DriverOf(c).(*engine.Driver) }

// OwnerOf returns the driver that owns a lock's key.
func OwnerOf(l *client.Lock) *engine.Driver { return DriverOf(testhook.OwnerOf(l).(*client.Client)) }

// ClientOf returns a consumer's client.
func ClientOf(c *client.Consumer) *client.Client { return testhook.ClientOf(c).(*client.Client) }

// ForRun returns a copy of a consumer with the retry policy of Consumer.Run.
func ForRun(c *client.Consumer) *client.Consumer { return testhook.ForRun(c).(*client.Consumer) }

// StoreOf returns what a consumer passes to the consumer loop.
func StoreOf(c *client.Consumer, h client.Handler) consume.Store { return testhook.StoreOf(c, h) }

// Busy is a load for LookBusy.
type Busy = testhook.Load

// LookBusy makes an unused consumer behave as it would under a load.
func LookBusy(c *client.Consumer, load Busy) { testhook.LookBusy(c, load) }

// OpOf wraps an operation for which the client has no constructor.
func OpOf(op *kvoncev1.Op) client.Op { return testhook.OpOf(op).(client.Op) }
