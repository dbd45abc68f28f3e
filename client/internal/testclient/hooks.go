// Package testclient holds what the engine's tests and those with real nodes both need to drive a
// client and to check its results.
package testclient

import (
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/testhook"
)

// DriverOf returns the driver of a client, or of the internal client that owns a lock.
func DriverOf[T *client.Client | *client.Lock](clientOrLock T) *engine.Driver {
	return testhook.DriverOf(clientOrLock).(*engine.Driver)
}

// Busy is a load for LookBusy.
type Busy = testhook.Load

// LookBusy makes an unused consumer behave as it would under a load.
func LookBusy(c *client.Consumer, load Busy) { testhook.LookBusy(c, load) }
