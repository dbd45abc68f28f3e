package archive

import (
	"context"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// Store is the archive of one node. It is safe for concurrent use.
//
// Store is an interface to keep builds fast. If it were a struct, every package that imports this
// one could reach Pebble's types, and would compile Pebble's generic containers again.
type Store interface {
	inbox.Archive
	Buffering

	// Check returns an error if it detects that the archive may lack records that a stored state
	// needs.
	Check(state State) error
	// Cold reports whether many recent lookups were slow, so that [Store.Prefetch] is worthwhile.
	Cold() bool
	// Prefetch looks up messages in parallel to load their blocks into the cache. It keeps no
	// results.
	Prefetch(keys []inbox.Key, live inbox.Extent)
	// Add durably stores a batch. The batch must hold all of the cluster's finished records between
	// the previous extent bound and the new one.
	Add(cluster [16]byte, batch []*inbox.Record, bound uint64) error
	// Clean deletes the rows and results that are not needed by the given state or by any later
	// state, and reclaims their disk space. The caller must make sure that no earlier state will be
	// read or restored again. Calls must not overlap with each other or with Compact.
	Clean(ctx context.Context, oldest State) error
	// UseGenerations allows the formats of feature level 5. The inbox's quotas determine the size of
	// a generation.
	UseGenerations(quota Size)
	// Compact seals, rewrites and merges the generations that are due, which can take minutes. It
	// omits what was obsolete at the last cleanup. Call it about once per second.
	Compact(ctx context.Context) error
	// Scrub checks every live record against the totals, and every generation against its index or
	// its checksums. It regularly calls the pace function with the number of records read since the
	// last call, and stops if that function returns an error. The extent's records must be protected
	// from cleanup.
	Scrub(live inbox.Extent, pace func(records int) error) (err error)
	// QuickScrub is like Scrub, but skips the totals if the archive is large and mostly verified.
	QuickScrub(live inbox.Extent, pace func(records int) error) error
	// Maintain sizes the cache for the number of live records, releases obsolete files and updates
	// DiskBytes. Call it about once per second.
	Maintain(records uint64)
	// SetSealTurn makes sealing wait until that many other nodes have had time to seal. Generations
	// fill up at the same moment on all nodes, and a quorum should not be busy with them at once.
	SetSealTurn(turn int)
	// DiskBytes returns the size of the archive's files.
	DiskBytes() uint64
	// Covers reports whether the archive holds all the records that a snapshot needs. The first
	// argument is the node's own state.
	Covers(own, snapshot State) bool
	// Send transfers the records that a follower needs for a snapshot. The callback must deliver
	// each request to the follower's [Store.Receive] and return the response. The callback's second
	// argument is the number of records in the request. The snapshot's records must be protected
	// from cleanup.
	Send(snapshot State, call func(request []byte, records int) ([]byte, error)) error
	// Receive stores the records in a request from [Store.Send], and returns the response and the
	// number of records. Calls must not overlap.
	Receive(own State, request []byte) (response []byte, stored int, err error)
	// CloneFor creates the archive of a recovered cluster in another parent directory, using hard
	// links where possible. It drops the rows at or after the state's bound, because a transfer may
	// have left rows from history that the new cluster does not have.
	CloneFor(parent string, owner [16]byte, first State) error
	// Err returns the error that made the store unusable, or nil.
	Err() error
	// Close waits for running operations and closes the database. If the store has failed, Close
	// returns nil without closing it, because Pebble may be blocked. The failure was already
	// reported, and process exit releases the files.
	Close() error

	// These methods serve an [Importer]. They do not assign the records to a cluster.
	importBatch(batch []*inbox.Record) error
	importGeneration(ctx context.Context, batches <-chan []*inbox.Record) error
	usesGenerations() bool
	sizeLimit() Size
	// assign associates the archive with the first state of a new cluster.
	assign(first State) error
}
