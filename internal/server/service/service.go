// Package service implements a node's APIs on top of its replica. It validates and authorizes
// requests from clients, peers and the local admin socket, and builds their responses.
//
// On a follower, Service.Do rejects a write with a leader hint, whereas Service.Call,
// Service.CallRegistered and Service.Process forward the write to the leader.
package service

import (
	"context"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/audit"
	"github.com/kvonce/kvonce/internal/server/protection"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Identity describes a node and its configuration.
type Identity struct {
	ID, ClusterName, Version string
	// Networked reports that the node listens on an address that other machines can reach.
	Networked bool
	// Protection holds the persisted access policy, which applies while the state is still catching
	// up. If it is nil, only the state's policy is used.
	Protection *protection.Keeper
	// KeepsTLS reports that the node keeps the require_tls setting at 1 (--require-tls).
	KeepsTLS bool
	// Exposed reports whether other machines can currently reach the node without TLS. If Exposed
	// is nil, the node is never reachable without TLS.
	Exposed func() bool
	// CertificateEnd returns the expiry time of the node's certificate. If it is nil or returns the
	// zero time, the node has no certificate.
	CertificateEnd func() time.Time
	// ConflictingCluster describes another live cluster that competes with this node's cluster. No
	// alarm is raised if the function is nil or returns an empty string.
	ConflictingCluster func() string
	// Memory returns the live heap size and the memory limit of the process, in bytes. The function
	// is nil if these values are unknown.
	Memory func() Usage
	// Disk returns the free and total bytes of the data directory's file system. The function is
	// nil if these values are unknown.
	Disk func() (free, total uint64)
	// Inodes is like Disk, for the number of files.
	Inodes func() (free, total uint64)
	// OutputWarnings reports failures of the log and the backups. DroppedLogLines counts
	// the log lines lost since startup. Both functions may be nil.
	OutputWarnings  func() []Warning
	DroppedLogLines func() uint64
	// BackupEvery is the interval between scheduled backups, or 0 if they are disabled.
	BackupEvery time.Duration
	// ContinuousBackup returns the status of the continuous backup. The node has none if the
	// function is nil or returns nil.
	ContinuousBackup func() *kvoncev1.ContinuousBackup
	// BackupAgreement returns the last comparison of the members' backup settings. It may be nil.
	BackupAgreement func() *kvoncev1.BackupAgreement
	// Tracer creates spans for requests that carry a trace context. Nil disables tracing.
	Tracer trace.Tracer
}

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
	usage    atomic.Pointer[usageSample] // see WatchUsage
}

// New returns a Service that records events in the given audit log, which may be nil.
func New(self Identity, log *audit.Log) *Service {
	s := &Service{self: self, audit: log}
	s.budgets = budget.NewNode(s.memory().Limit, s.identify)
	return s
}

// Start begins serving requests from the replica r. Requests that need another node are sent
// through the given Remotes.
func (s *Service) Start(r *replica.Replica, remotes Remotes) {
	s.started.Store(&requestHandler{replica: r, remotes: remotes, audit: s.audit, budgets: s.budgets,
		latency: newLatencyHistogram(), tracer: s.self.Tracer, keepsTLS: s.self.KeepsTLS})
}

// Leaderless records why this node does not know of a leader. Pass an empty string once a leader is
// known.
func (s *Service) Leaderless(reason string) { s.started.Load().leaderless.Store(&reason) }

// Remotes sends requests to other nodes. Any error other than an explicit rejection leaves the
// outcome unknown.
type Remotes interface {
	// Call forwards an unregistered caller's request to a node's client address. The request is
	// sent at most once.
	Call(ctx context.Context, clientAddress string, r *kvoncev1.Request) (*kvoncev1.Response, error)
	// CallFor forwards a request and the caller's identity to a node. The request is sent at most
	// once. The error is ErrFirstRelease if the node's release is too old to accept the request.
	CallFor(ctx context.Context, id string, r *kvoncev1.CallForRequest) (*kvoncev1.Response, error)
	// Process forwards a write with an Idempotency-Key to a node. It is safe to retry.
	Process(ctx context.Context, id string, r *kvoncev1.ProcessKeyedRequest) (*kvoncev1.Response, error)
	// Status anonymously fetches the public status of the node at a client address. PeerStatus
	// fetches a node's full status by its ID.
	Status(ctx context.Context, clientAddress string) (*kvoncev1.StatusResponse, error)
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
	if q := s.started.Load(); q != nil && q.replica.View().Born() {
		settings = q.replica.View().Settings()
	}
	return settings[fsm.MaxRequestBytes]
}
