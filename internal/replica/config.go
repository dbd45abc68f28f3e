package replica

import (
	"context"
	"log/slog"
	"time"

	"github.com/hashicorp/raft"
	"go.opentelemetry.io/otel/trace"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/archive"
	"github.com/kvonce/kvonce/internal/raftguard"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Stores hold Raft's durable state.
type Stores struct {
	Logs      raft.LogStore
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore
	// Archive holds the finished messages that the snapshots refer to; optional.
	Archive archive.Store
}

// Config configures a replica. Every field is required unless it is marked optional.
type Config struct {
	ID        raft.ServerID
	Tuning    Tuning
	Stores    Stores
	Transport raftguard.Inner
	Peers     Peers
	Remotes   Remotes
	// Genesis is the initial state of a new cluster, without its incarnation.
	Genesis fsm.Genesis
	// Confirmed tracks what other nodes have confirmed to be on their disks.
	Confirmed *Confirmations
	// Directories is kept up to date with the node records in the snapshot and the log; optional.
	Directories *Directories
	// PrepareLevel is called before a feature level first appears in the log or the state.
	PrepareLevel func(level uint64) error
	// BeforePublish is called with each state of a caught-up node before readers can see it. It
	// blocks writes while it runs; optional.
	BeforePublish func(*fsm.State)
	// Joins is true if the node started empty in an existing cluster.
	Joins  bool
	Now    func() time.Time // the local wall clock, which is not trusted
	Log    *slog.Logger
	Tracer trace.Tracer // optional
	Fatal  func(error)  // receives errors that must stop the process
}

// Peers provides the identity and reachability of the cluster's nodes.
type Peers interface {
	// Records returns the node records that the state should have, as learned from handshakes.
	Records() []fsm.Node
	// Cluster returns the data directory's incarnation, or zero. It works before the state is
	// loaded.
	Cluster() fsm.Incarnation
	// Verify returns an error if the node at the address cannot be the member with that id.
	Verify(ctx context.Context, id, address string) error
	// FeatureLevel queries the highest feature level that a member supports.
	FeatureLevel(ctx context.Context, s raft.Server) (uint64, error)
	// Probe checks that a node responds, before leadership is transferred to it.
	Probe(ctx context.Context, id string) error
	// Exited reports whether a node's process has certainly exited and, if not, whether it
	// responds.
	Exited(ctx context.Context, id string) (exited, responds bool)
	// NewAddress returns the Raft address of a member that has moved, this node included, or "".
	NewAddress(ctx context.Context, s raft.Server) string
}

// Remotes sends requests to other replicas.
type Remotes interface {
	// ReadIndex returns an index from the leader that covers every write acknowledged so far.
	ReadIndex(ctx context.Context, id string) (index uint64, err error)
	// Digest queries a node's state digest at index, and passes it the result of the last
	// comparison in alarm.
	Digest(ctx context.Context, id string, index uint64, alarm bool) (sum uint64, known bool)
	// SendArchive passes a request to a node's ReceiveArchive.
	SendArchive(ctx context.Context, id string, request []byte) (response []byte, err error)
	Clock(ctx context.Context, id string) (wall time.Time, err error)
	// Succession queries a node about the leader of a term, which may be that node.
	Succession(ctx context.Context, id, leader string, term uint64) (*kvoncev1.SuccessionResponse, error)
	Status(ctx context.Context, clientAddress string) (*kvoncev1.StatusResponse, error)
}
