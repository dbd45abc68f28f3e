// Package service implements a node's APIs on top of its replica. It validates and authorizes
// requests from clients, peers and the local admin socket, and builds their responses.
//
// On a follower, Service.Do rejects a write with a leader hint, unless the client asks it to forward
// the write. Service.Call, Service.CallRegistered and Service.Process always forward it.
package service

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/audit"
	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/internal/wire/forwarding"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Service implements transport.Backend. It can be used as soon as it is created, but rejects
// requests until Start is called.
type Service struct {
	self    Identity
	audit   *audit.Log
	budgets *budget.Node
	started atomic.Pointer[requestHandler]
	saves   atomic.Int64 // backups in progress
	// backedUp is the time of the newest scheduled backup.
	backedUp atomic.Pointer[time.Time]
}

// New returns a Service that records events in the given audit log, which may be nil.
func New(self Identity, log *audit.Log) *Service {
	s := &Service{self: self, audit: log}
	s.budgets = budget.NewNode(s.self.memory().Limit, s.identify)
	return s
}

// Start begins serving requests from the replica r. Requests that need another node are sent
// through the given Remotes.
func (s *Service) Start(r *replica.Replica, remotes Remotes) {
	s.started.Store(&requestHandler{
		replica:  r,
		remotes:  remotes,
		keepsTLS: s.self.KeepsTLS,
		budgets:  s.budgets,
		disks:    health.NewDiskMonitor(r, s.self.Disk, s.self.Inodes),
		audit:    s.audit,
		tracer:   s.self.Tracer,
		latency:  newLatencyHistogram(),
		usage:    health.NewUsageMonitor(r),
	})
}

// Leaderless records why this node does not know of a leader. Pass an empty string once a leader is
// known.
func (s *Service) Leaderless(reason string) { s.started.Load().leaderless.Store(&reason) }

// Remotes sends requests to other nodes. Any error other than an explicit rejection leaves the
// outcome unknown.
type Remotes interface {
	// CallFor forwards a request and the caller's identity to a node. The request is sent at most
	// once.
	CallFor(ctx context.Context, id string, r *kvoncev1.CallForRequest) (*kvoncev1.Response, error)
	// Process forwards a write with an Idempotency-Key to a node. It is safe to retry.
	Process(ctx context.Context, id string, r *kvoncev1.ProcessKeyedRequest) (*kvoncev1.Response, error)
	// OpenForwarding opens a stream for the requests of client sessions. It ends when ctx is done.
	OpenForwarding(ctx context.Context, id string) (forwarding.Stream, error)
	// Change forwards a cluster change. Its errors are the gRPC statuses of the Cluster service.
	Change(ctx context.Context, id string, m *kvoncev1.ClusterChange) (*kvoncev1.ClusterChangeResponse, error)
	// PeerStatus fetches a node's full status by its ID.
	PeerStatus(ctx context.Context, id string) (*kvoncev1.StatusResponse, error)
	// Uncertified returns the members that have no known certificate. It sends no requests.
	Uncertified(members []string) []string
}

// MetricsClosed reports whether metrics require the monitor permission.
func (s *Service) MetricsClosed() bool { return s.policy().ClosedMetrics }

// MaxRequestBytes returns the max_request_bytes setting, or its default if the cluster has not
// started yet.
func (s *Service) MaxRequestBytes() uint64 {
	settings := fsm.DefaultSettings()
	if h := s.started.Load(); h != nil && h.replica.View().Initialized() {
		settings = h.replica.View().Settings()
	}
	return settings[fsm.MaxRequestBytes]
}
