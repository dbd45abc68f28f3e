package main

import (
	"path/filepath"
	"slices"
	"time"

	"github.com/kvonce/kvonce/bench/internal/breadth"
)

// clientInterface is a way to call kvonce, together with its counterpart for etcd.
type clientInterface struct {
	name, title string
	calls       []breadth.Call
	// httpFor lists the systems whose client uses their HTTP API. The others use gRPC.
	httpFor []string
	// warmUp is how long a just-in-time compiler needs before each row.
	warmUp time.Duration
	// build prepares the driver in a directory. command starts it from there, given the system's name
	// as a further argument.
	build   func(driverBuilder) error
	command func(bin string) []string
}

func (i clientInterface) overHTTP(s system) bool { return slices.Contains(i.httpFor, s.name) }

func basicCallsAnd(more ...breadth.Call) []breadth.Call {
	return append(more, breadth.Put, breadth.Get, breadth.Txn, breadth.List)
}

var clientInterfaces = []clientInterface{{
	name: "go", title: "Go",
	calls: basicCallsAnd(breadth.GetAfterPut, breadth.Watch, breadth.Event, breadth.Lock, breadth.Count, breadth.Open),
	build: driverBuilder.goDriver, command: goDriverCommand("go"),
}, {
	name: "http", title: "HTTP", httpFor: []string{"kvonce", "etcd"},
	calls: basicCallsAnd(breadth.GetAfterPut, breadth.Watch, breadth.Event),
	build: driverBuilder.goDriver, command: goDriverCommand("http"),
}, {
	name: "kvclient", title: "`kvclient`",
	calls: basicCallsAnd(breadth.Lock, breadth.ListJSON, breadth.Count, breadth.Start),
	build: driverBuilder.commandLineClients, command: goDriverCommand("cli"),
}, {
	name: "python", title: "Python", httpFor: []string{"kvonce"},
	calls: basicCallsAnd(breadth.GetAfterPut, breadth.Watch, breadth.Event, breadth.Lock),
	build: driverBuilder.python,
	command: func(bin string) []string {
		return []string{filepath.Join(bin, "python/bin/python"), "drivers/python/driver.py"}
	},
}, {
	name: "typescript", title: "TypeScript", httpFor: []string{"kvonce"}, warmUp: 500 * time.Millisecond,
	calls:   basicCallsAnd(breadth.GetAfterPut, breadth.Watch, breadth.Event, breadth.Lock),
	build:   driverBuilder.typescript,
	command: func(bin string) []string { return []string{"node", filepath.Join(bin, "typescript/driver.mjs")} },
}, {
	name: "java", title: "Java", httpFor: []string{"kvonce"}, warmUp: 1500 * time.Millisecond,
	calls:   basicCallsAnd(breadth.GetAfterPut),
	build:   driverBuilder.java,
	command: func(bin string) []string { return []string{"java", "-cp", javaClassPath(bin), "Driver"} },
}}

func goDriverCommand(mode string) func(bin string) []string {
	return func(bin string) []string { return []string{filepath.Join(bin, "driver"), mode} }
}
