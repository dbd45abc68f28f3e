package budget

import (
	"strings"
	"sync/atomic"

	"github.com/kvonce/kvonce/internal/state/access"
)

// Limits of the pools that count requests.
const (
	// MaxHTTPRequests limits the HTTP API requests in flight. Health checks and metrics are exempt.
	MaxHTTPRequests = 256
	// MaxWatches limits the watches while memory is plentiful.
	MaxWatches = 100_000
	// MaxListings limits the listings that span more than one frame. Each retains a version of the
	// key space.
	MaxListings = 64
	// MaxReads limits the reads in flight.
	MaxReads = 65_536
	// MaxWriteBytes limits the writes in flight, each of which counts at least MinWriteBytes. With
	// their reserves, reads and writes still fit the replica's queues.
	MaxWriteBytes = 72 << 20
	MinWriteBytes = 4 << 10

	defaultHTTPWatches = 5000
	// minBufferBytes is the limit for request buffers and for watch buffers. Responses get twice as
	// much. On a node with more than 2 GiB, the limits grow with its memory.
	minBufferBytes = 64 << 20
	memoryShare    = 32
)

// Node holds the pools of one node. Each kind of work has its own, so none can starve another.
type Node struct {
	// RequestBytes, ResponseBytes and WatchBytes hold the messages on their way in and out.
	RequestBytes, ResponseBytes, WatchBytes *Pool
	Reads, WriteBytes, HTTPRequests         *Pool
	Watches, HTTPWatches, Listings          *Pool
	ClientConnections, HTTPConnections      Connections
	// These count the requests that were rejected by a limit that is not a pool.
	Backups, Registrations, Disk, InvalidRequests atomic.Uint64
	RegistrationRate                              RegistrationLimiter

	identify func(access.Credentials) (User, bool)
}

// NewNode returns the pools for a process with the given memory limit, which is 0 if unknown. The
// identify function returns the user of an authenticated caller. It may be nil.
func NewNode(memoryLimit uint64, identify func(access.Credentials) (User, bool)) *Node {
	buffers := int64(max(minBufferBytes, min(memoryLimit, 1<<40)/memoryShare))
	return &Node{
		RequestBytes: NewPool("request_bytes", buffers), ResponseBytes: NewPool("response_bytes", 2*buffers),
		WatchBytes: NewPool("watch_bytes", buffers), Reads: NewPool("reads", MaxReads),
		WriteBytes: NewPool("write_bytes", MaxWriteBytes), HTTPRequests: NewPool("http_requests", MaxHTTPRequests),
		Watches: NewPool("watches", MaxWatches), HTTPWatches: NewPool("http_watches", defaultHTTPWatches),
		Listings: NewPool("listings", MaxListings), identify: identify,
	}
}

// Of returns the pools of a server's backend, so that all servers of a node share them. If the
// backend has none, it returns new ones.
func Of(backend any) *Node {
	if b, ok := backend.(interface{ Budgets() *Node }); ok {
		return b.Budgets()
	}
	return NewNode(0, nil)
}

// UserOf returns who is charged for a caller's requests.
func (n *Node) UserOf(c access.Credentials) User {
	if c.Local {
		return User{Operator: true}
	}
	if n.identify != nil {
		if u, ok := n.identify(c); ok {
			return u
		}
	}
	return User{Name: c.Address[:max(0, strings.LastIndexByte(c.Address, ':'))], Anonymous: true}
}

// ConnectionStats returns the statistics of the client port and the HTTP port.
func (n *Node) ConnectionStats() []Stats {
	return []Stats{n.ClientConnections.stats("client_connections"), n.HTTPConnections.stats("http_connections")}
}

// Stats returns the statistics of all pools, followed by the other counters, which have no limit.
func (n *Node) Stats() (all []Stats) {
	for _, p := range []*Pool{n.RequestBytes, n.ResponseBytes, n.WatchBytes, n.Reads, n.WriteBytes, n.HTTPRequests,
		n.Watches, n.HTTPWatches, n.Listings} {
		all = append(all, p.Stats())
	}
	all = append(all, n.ConnectionStats()...)
	return append(all, Stats{Name: "backups", Rejected: n.Backups.Load()},
		Stats{Name: "registrations", Rejected: n.Registrations.Load()},
		Stats{Name: "disk", Rejected: n.Disk.Load()},
		Stats{Name: "invalid_grpc_requests", Rejected: n.InvalidRequests.Load()})
}
