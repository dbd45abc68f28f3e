package replica

import (
	"context"
	"log/slog"
	"time"

	"github.com/hashicorp/raft"
	"go.opentelemetry.io/otel/trace"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/archive"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
	"github.com/kvonce/kvonce/internal/replica/watch"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Stores hold Raft's durable state.
type Stores struct {
	Logs      raft.LogStore
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore
	// Archive is optional. It holds the finished messages that the snapshots refer to.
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
	// Genesis is the initial state of a new cluster, without its ID.
	Genesis fsm.Genesis
	// Confirmed tracks which committed entries the other nodes are known to have on disk.
	Confirmed *Confirmations
	// Directories is optional. The replica keeps it up to date with the node records in the
	// snapshot and the log.
	Directories *Directories
	// PrepareLevel is called before a feature level first appears in the log or the state.
	PrepareLevel func(level uint64) error
	// BeforePublish is optional. Once the node has caught up, BeforePublish is called with each new
	// state before readers can see that state. Writes are blocked while it runs.
	BeforePublish func(*fsm.State)
	// BeforeApply is optional. It is called with each command entry while no mutex is held, so that
	// a simulation can sleep in it without stopping virtual time.
	BeforeApply func(entry []byte)
	// WatchHistory is optional. It is the history that the node saved at its last clean stop.
	WatchHistory *watch.Saved
	// ShipsLog is true if a continuous backup reads the log; see Replica.HoldLogFrom.
	ShipsLog bool
	// Joins is true if the node started without data in order to join an existing cluster.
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
	// Cluster returns the cluster ID that is recorded in the data directory, or zero. It
	// can be called before the state is loaded.
	Cluster() fsm.ID
	// InitialAuth reports whether a new cluster starts with authentication enabled.
	InitialAuth() bool
	// Verify returns an error if the node at the address cannot be the member with that id.
	Verify(ctx context.Context, id, address string) error
	// FeatureLevel queries the highest feature level that a member supports.
	FeatureLevel(ctx context.Context, s raft.Server) (uint64, error)
	// Probe checks that a node responds, before leadership is transferred to it.
	Probe(ctx context.Context, id string) error
	// Exited reports whether a node's process is known to have exited and, if not, whether the node
	// responds.
	Exited(ctx context.Context, id string) (exited, responds bool)
	// NewAddress returns the new Raft address of a member that has moved, or "" otherwise. The
	// member may be this node.
	NewAddress(ctx context.Context, s raft.Server) string
}

// Remotes sends requests to other replicas.
type Remotes interface {
	// ReadIndex returns an index from the leader that covers every write acknowledged so far.
	ReadIndex(ctx context.Context, id string) (index uint64, err error)
	// Digest queries a node's state digest at index. The alarm argument informs the node whether
	// the last comparison found a mismatch.
	Digest(ctx context.Context, id string, index uint64, alarm bool) (sum uint64, known bool)
	// SendArchive passes a request to a node's ReceiveArchive.
	SendArchive(ctx context.Context, id string, request []byte) (response []byte, err error)
	Clock(ctx context.Context, id string) (wall time.Time, err error)
	// Succession asks a node whether it considers the leader of a term to be gone. The queried node
	// may itself be that leader.
	Succession(ctx context.Context, id, leader string, term uint64) (*kvoncev1.SuccessionResponse, error)
	Status(ctx context.Context, clientAddress string) (*kvoncev1.StatusResponse, error)
}
