package bench

import (
	"slices"
	"time"

	"github.com/kvonce/kvonce/client"
)

// Options describes a benchmark. The caller validates them.
type Options struct {
	// Requests lists the request types to send. It holds either a single type ("put", "get", "txn",
	// "increment" or "inbox"), or "get" followed by "put". In the second case, Reads is the
	// percentage of "get" requests.
	Requests    []string
	Reads       int
	ReadOptions []client.ReadOption

	Workers int
	// Ops and Duration limit the length of the measurement, and Rate limits the requests per
	// second. Zero means no limit.
	Ops, Rate        uint64
	Duration, WarmUp time.Duration

	// Under is the prefix of all keys that the benchmark uses. The keys are deleted afterwards,
	// unless Keep is set.
	Under              string
	Keep               bool
	Keys               uint64
	KeySize, ValueSize int

	// Timeout is how long the cluster may be unresponsive at the start. IdleTimeout is the
	// corresponding limit under load.
	Timeout, IdleTimeout time.Duration
}

// Sends reports whether the benchmark sends requests of the given type.
func (o *Options) Sends(request string) bool { return slices.Contains(o.Requests, request) }
