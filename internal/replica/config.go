package replica

import (
	"context"
	"log/slog"
	"time"

	"github.com/hashicorp/raft"
	"go.opentelemetry.io/otel/trace"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/raftguard"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Stores are where raft keeps what it must not lose.
type Stores struct {
	Logs      raft.LogStore
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore
}

// Config is what a replica is made from. All of it must be given unless it says otherwise.
type Config struct {
	ID        raft.ServerID
	Tuning    Tuning
	Stores    Stores
	Transport raftguard.Inner
	// Records returns the node records that the state should have, as far as this node knows them from hellos.
	Records func() []fsm.Node
	// Genesis is what a new cluster starts from, but for the incarnation.
	Genesis fsm.Genesis
	Remotes Remotes
	// Cluster returns the incarnation of the cluster that the data folder is of, also before the state has been built; zero
	// until there is one.
	Cluster func() fsm.Incarnation
	// Confirmed remembers what other nodes have on their disks.
	Confirmed *Confirmations
	// Directories is kept up to date with the node records in the snapshot and the log; optional.
	Directories *Directories
	// Judge asks the node at an address who it is, and says why it can't be the member id.
	Judge func(ctx context.Context, id, address string) error
	// Knows asks a member which feature level it knows.
	Knows func(ctx context.Context, s raft.Server) (level uint64, err error)
	// Rise makes this node ready for a feature level; it is called before the log or the state has it.
	Rise func(level uint64) error
	// Shows is given each state of a node that has arrived, before anybody else sees it, one at a time; nil for nothing. Writes wait for it.
	Shows func(*fsm.State)
	// Joins tells that the node began with nothing, in a cluster that had a past.
	Joins bool
	// Probe asks whether a node answers, before leadership is handed to it.
	Probe func(ctx context.Context, id string) error
	// Gone tells whether the process of a node is surely gone, and if not, whether it can be asked.
	Gone func(ctx context.Context, id string) (gone, answers bool)
	// Moved returns at which raft address a member answers, this node included, if it isn't the one in the configuration any more; empty otherwise.
	Moved func(ctx context.Context, s raft.Server) string
	// Now is this machine's clock, which nobody trusts.
	Now func() time.Time
	Log *slog.Logger
	// Tracer makes spans of log entries; nil for none.
	Tracer trace.Tracer
	// Fatal takes an error that must end the process.
	Fatal func(error)
}

// Remotes asks other replicas, each by the id of its node, and Status at the address for clients.
type Remotes interface {
	// ReadIndex asks the leader for an index that holds every write acknowledged before the call.
	ReadIndex(ctx context.Context, id string) (index uint64, err error)
	// Digest tells the node too whether the last comparison ended in an alarm.
	Digest(ctx context.Context, id string, index uint64, alarm bool) (sum uint64, known bool)
	Clock(ctx context.Context, id string) (wall time.Time, err error)
	// Succession asks a node about the leader of a term, which may be that node.
	Succession(ctx context.Context, id, leader string, term uint64) (*kvoncev1.SuccessionResponse, error)
	Status(ctx context.Context, clientAddress string) (*kvoncev1.StatusResponse, error)
}
