package breadth

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvonce/kvonce/bench/breadth/protocol"
	"github.com/kvonce/kvonce/bench/internal/cluster"
)

const (
	kilobyte = 1000
	megabyte = 1000 * kilobyte
	// idlePause is long enough for the nodes to finish all work of the previous call.
	idlePause = 25 * time.Millisecond
	// otherWritesPerSecond is the load that another client puts on a busy cluster. It is the same for
	// both systems, and well below the capacity of either.
	otherWritesPerSecond = 1000
)

// operation is a row of the breadth benchmark. By default, one client calls the leader of an
// otherwise idle cluster, one call at a time, with a value of cluster.ValueBytes.
type operation struct {
	name, title string
	call        protocol.Call
	value       func() []byte
	count       int
	inFlight    int
	// maxCalls limits a round of large writes, because etcd keeps every version.
	maxCalls int
	pause    time.Duration
	follower bool
	busy     bool
	// only restricts the row to some of the interfaces that have the call.
	only []string
}

var (
	// kvclient can neither stay on a follower nor have several calls in flight.
	libraries = []string{"go", "http", "python", "typescript", "java"}
	// The other etcd clients reject a response of more than 4 MB by default.
	withLargeResponses = []string{"go", "http", "kvclient"}
)

// operationGroups lists the rows. Each group gets new clusters, so that its data and background
// work do not slow down the next.
var operationGroups = [][]operation{{
	{name: "put", title: "Put", call: protocol.Put},
	{name: "get", title: "Get", call: protocol.Get},
	{name: "put-idle", title: "Put, after a pause", call: protocol.Put, pause: idlePause, only: libraries},
	{name: "get-idle", title: "Get, after a pause", call: protocol.Get, pause: idlePause, only: libraries},
	{name: "put-busy", title: "Put, busy cluster", call: protocol.Put, busy: true},
	{name: "get-busy", title: "Get, busy cluster", call: protocol.Get, busy: true},
	{name: "put-x32", title: "Put, 32 in flight", call: protocol.Put, inFlight: 32, only: libraries},
	{name: "get-x32", title: "Get, 32 in flight", call: protocol.Get, inFlight: 32, only: libraries},
	{name: "txn-2", title: "Transaction of 2 puts", call: protocol.Txn, count: 2},
	{name: "txn-100", title: "Transaction of 100 puts", call: protocol.Txn, count: 100},
	{name: "lock", title: "Lock and unlock", call: protocol.Lock},
	{name: "watch", title: "Open a watch, put, get the event", call: protocol.Watch},
	{name: "open", title: "Open a client, put, close", call: protocol.Open},
	{name: "start", title: "Start-up alone", call: protocol.Start},
	{name: "follower-put", title: "Follower: put", call: protocol.Put, follower: true, only: libraries},
	{name: "follower-put-x32", title: "Follower: put, 32 in flight", call: protocol.Put, inFlight: 32, follower: true,
		only: []string{"go", "http"}},
	{name: "follower-get", title: "Follower: get", call: protocol.Get, follower: true, only: libraries},
	{name: "follower-read", title: "Follower: get after a put", call: protocol.GetAfterPut, follower: true},
	{name: "follower-read-busy", title: "Follower: get after a put, busy cluster", call: protocol.GetAfterPut,
		follower: true, busy: true},
	{name: "follower-event", title: "Follower: event after a put's response", call: protocol.Event, follower: true},
}, {
	{name: "list-10k", title: "List 10,000 keys", call: protocol.List, count: 10_000},
	{name: "list-100k", title: "List 100,000 keys", call: protocol.List, count: 100_000, only: withLargeResponses},
	{name: "list-json", title: "List 100,000 keys as JSON", call: protocol.ListJSON, count: 100_000},
	{name: "count", title: "Count 100,000 keys", call: protocol.Count, count: 100_000},
}, {
	{name: "get-100kb", title: "Get 100 kB", call: protocol.Get, value: letters(100 * kilobyte)},
	{name: "get-ids", title: "Get 100 kB of JSON with 19-digit IDs", call: protocol.Get, value: jsonWithIDs,
		only: []string{"python", "typescript", "java"}},
	{name: "get-1mb", title: "Get 1 MB", call: protocol.Get, value: letters(megabyte)},
	{name: "put-100kb", title: "Put 100 kB", call: protocol.Put, value: letters(100 * kilobyte), maxCalls: 100},
	{name: "put-1mb", title: "Put 1 MB", call: protocol.Put, value: letters(megabyte), maxCalls: 16},
	{name: "put-1mb-x16", title: "Put 1 MB, 16 in flight", call: protocol.Put, value: letters(megabyte),
		inFlight: 16, maxCalls: 32, only: []string{"go", "http"}},
}}

// idleCluster is the row for the CPU time of a cluster without clients.
var idleCluster = operation{name: "idle", title: "A second without calls"}

func allOperations() []operation { return append(slices.Concat(operationGroups...), idleCluster) }

func (o operation) runsThrough(i clientInterface) bool {
	return slices.Contains(i.calls, o.call) && (o.only == nil || slices.Contains(o.only, i.name))
}

// key returns the row's key, or the prefix of its listing.
func (o operation) key() string {
	if o.lists() {
		return fmt.Sprintf("list-%d/", o.count)
	}
	return o.name
}

func (o operation) lists() bool {
	return slices.Contains([]protocol.Call{protocol.List, protocol.ListJSON, protocol.Count}, o.call)
}

// writesKey reports whether each call puts the row's key once.
func (o operation) writesKey() bool {
	writes := []protocol.Call{protocol.Put, protocol.Txn, protocol.Watch, protocol.GetAfterPut,
		protocol.Event, protocol.Open}
	return slices.Contains(writes, o.call)
}

// ownsNodes reports whether the nodes' CPU time is that of the row's calls. Otherwise most of it
// goes to another client, or passes between the calls.
func (o operation) ownsNodes() bool { return !o.busy && o.pause == 0 && o.call != protocol.Start }

func (o operation) newValue() []byte {
	if o.value == nil {
		return letters(cluster.ValueBytes)()
	}
	return o.value()
}

func letters(size int) func() []byte {
	return func() []byte {
		text := make([]byte, size)
		for i := range text {
			text[i] = 'a' + rand.N[byte](26)
		}
		return text
	}
}

// jsonWithIDs returns a document whose numbers are too large for a JavaScript number.
func jsonWithIDs() []byte {
	const smallestID = 1_000_000_000_000_000_000
	document := []byte("[")
	for len(document) < 100*kilobyte {
		document = fmt.Appendf(document, `{"id":%d,"name":"%s"},`, smallestID+rand.Int64N(smallestID), letters(20)())
	}
	document[len(document)-1] = ']'
	return document
}
