//go:build unix

package conformance

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"
)

// client is an SDK client in a driver process.
type client struct {
	t      *testing.T
	driver *driver
	name   string
}

var clients atomic.Int64

// connect creates a client that authenticates as the user "app". The options override the fields of
// the connect request.
func connect(t *testing.T, d *driver, c *cluster, options ...object) *client {
	t.Helper()
	name := fmt.Sprint("client-", clients.Add(1))
	request := object{"op": "connect", "client": name, "endpoints": c.urls(), "token": c.tokens["app"],
		"ca_file": c.caFile(), "timeout_ms": waitTimeout.Milliseconds()}
	d.send(t, request.with(options...)).succeeds()
	return &client{t: t, driver: d, name: name}
}

// warmUp makes a new driver process load its HTTP stack. Otherwise the loading time would count
// against the first lease or timeout.
func (c *client) warmUp() { c.get("warm-up").succeeds() }

func (c *client) send(op string, fields ...object) *call {
	return c.driver.send(c.t, object{"op": op, "client": c.name}.with(fields...))
}

func (c *client) get(key any, options ...object) *call {
	return c.send("get", object{"key": key}.with(options...))
}

func (c *client) put(key, value any, options ...object) *call {
	return c.send("put", object{"key": key, "value": value}.with(options...))
}

func (c *client) increment(key any, options ...object) *call {
	return c.send("increment", object{"key": key}.with(options...))
}

func (c *client) compareAndSwap(key, expected, value any, options ...object) *call {
	return c.send("compare_and_swap", object{"key": key, "expected": expected, "value": value}.with(options...))
}

// once delivers a message through the SDK's once method. By default, the handler function has one
// side effect and returns null.
func (c *client) once(consumer, key any, options ...object) *call {
	return c.send("once", object{"consumer": consumer, "key": key}.with(steps("effect")).with(options...))
}

func steps(names ...string) object { return object{"steps": append([]string{}, names...)} }
func returning(result any) object  { return object{"result": result} }

var (
	timingOut  = object{"timeout_ms": shortTimeout.Milliseconds()}
	shortLived = object{"lease_ms": shortLease.Milliseconds()}
)

// mode is one of the ways in which a call to the SDK's once method can declare its side effect.
type mode struct {
	options object
	// reruns reports whether the handler function runs again after an attempt fails or its worker
	// is lost.
	reruns bool
}

var modes = map[string]mode{
	"default":    {options: object{}},
	"window":     {options: object{"idempotency_window_ms": (24 * time.Hour).Milliseconds()}, reruns: true},
	"rerunnable": {options: object{"rerunnable": true}, reruns: true},
}
