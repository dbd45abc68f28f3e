package breadth

import (
	"path/filepath"
	"slices"
	"time"

	"github.com/kvonce/kvonce/bench/breadth/protocol"
	"github.com/kvonce/kvonce/bench/internal/cluster"
)

// clientInterface is a way to call kvonce, together with its counterpart for etcd.
type clientInterface struct {
	name, title string
	calls       []protocol.Call
	// httpFor lists the systems whose client uses their HTTP API. The others use gRPC.
	httpFor []string
	// warmUp is how long a just-in-time compiler needs before each row.
	warmUp time.Duration
	// build prepares the driver in a directory. command starts it from there, given the system's name
	// as a further argument.
	build   func(driverBuilder) error
	command func(bin string) []string
}

func (i clientInterface) overHTTP(s cluster.System) bool { return slices.Contains(i.httpFor, s.Name) }

func basicCallsAnd(more ...protocol.Call) []protocol.Call {
	return append(more, protocol.Put, protocol.Get, protocol.Txn, protocol.List)
}

var clientInterfaces = []clientInterface{{
	name: "go", title: "Go",
	calls: basicCallsAnd(protocol.GetAfterPut, protocol.Watch, protocol.Event, protocol.Lock, protocol.Count, protocol.Open),
	build: driverBuilder.goDriver, command: goDriverCommand("go"),
}, {
	name: "http", title: "HTTP", httpFor: []string{"kvonce", "etcd"},
	calls: basicCallsAnd(protocol.GetAfterPut, protocol.Watch, protocol.Event),
	build: driverBuilder.goDriver, command: goDriverCommand("http"),
}, {
	name: "kvclient", title: "`kvclient`",
	calls: basicCallsAnd(protocol.Lock, protocol.ListJSON, protocol.Count, protocol.Start),
	build: driverBuilder.commandLineClients, command: goDriverCommand("cli"),
}, {
	name: "python", title: "Python", httpFor: []string{"kvonce"},
	calls: basicCallsAnd(protocol.GetAfterPut, protocol.Watch, protocol.Event, protocol.Lock),
	build: driverBuilder.python,
	command: func(bin string) []string {
		return []string{filepath.Join(bin, "python/bin/python"), "drivers/python/driver.py"}
	},
}, {
	name: "typescript", title: "TypeScript", httpFor: []string{"kvonce"}, warmUp: 500 * time.Millisecond,
	calls:   basicCallsAnd(protocol.GetAfterPut, protocol.Watch, protocol.Event, protocol.Lock),
	build:   driverBuilder.typescript,
	command: func(bin string) []string { return []string{"node", filepath.Join(bin, "typescript/driver.mjs")} },
}, {
	name: "java", title: "Java", httpFor: []string{"kvonce"}, warmUp: 1500 * time.Millisecond,
	calls:   basicCallsAnd(protocol.GetAfterPut),
	build:   driverBuilder.java,
	command: func(bin string) []string { return []string{"java", "-cp", javaClassPath(bin), "Driver"} },
}}

func goDriverCommand(mode string) func(bin string) []string {
	return func(bin string) []string { return []string{goDriver.Path(bin), mode} }
}
