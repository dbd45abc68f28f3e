package client

import (
	"context"
	"iter"
	"slices"

	"github.com/kvonce/kvonce/client/internal/engine"
)

// EventType is the kind of change that an [Event] reports.
type EventType uint8

// The kinds of change. Their numeric values match the protocol's.
const (
	EventPut    EventType = iota + 1 // the key was created or written
	EventDelete                      // the key was deleted
	EventExpire                      // the key's TTL passed, or the client that owned it expired
)

// String returns "put", "delete" or "expire", as in the CLI and the HTTP API.
func (t EventType) String() string {
	switch t {
	case EventPut:
		return "put"
	case EventDelete:
		return "delete"
	case EventExpire:
		return "expire"
	}
	return "unknown"
}

// Event is a change to one key. Key and ModRevision are always set; ModRevision is the revision of
// the change. The other fields are set only for puts. TTL is set only for puts that are part of a
// listing.
type Event struct {
	Type EventType
	KeyValue
}

// WatchBatch is one batch of events yielded by [Client.Watch]. The caller may retain and modify it.
type WatchBatch struct {
	// Events holds either all changes of one or more revisions, in the order in which they were
	// applied, or part of a listing.
	Events []Event
	// Revision is the point to resume from with [WatchAfter], unless More is set.
	Revision uint64
	// ClusterID identifies the cluster that Revision belongs to. See [WatchCluster].
	ClusterID string
	// Reset means that all earlier state must be discarded. It is set on the first batch of every
	// listing, including the initial one.
	Reset bool
	// Listing reports that Events lists the keys that exist at Revision. The keys appear as put
	// events, in key order.
	Listing bool
	// More reports that the listing continues in the next batch. Only listings are split in this
	// way, never the changes of a revision.
	More bool
}

// Watch iterates over the changes of one key, or of a prefix or range with [WatchPrefix] or
// [WatchUntil]. No event is lost or repeated, and a transaction is never split between batches.
//
// The watch starts when the iteration does, at the cluster's current revision unless [WatchAfter]
// is given. It resumes automatically after a disconnect. If no node has the changes that it needs,
// or the cluster was restored, it fails with [ErrHistoryGone]. With [WatchWithListing] or
// [WatchWithReset], it instead yields a batch with Reset set and lists the keys again.
//
// The iteration ends with an [*Error] when ctx is done, the client is closed, access is denied or
// the request is invalid. Leaving the loop ends the watch too. A watch needs no client
// registration.
func (c *Client) Watch(ctx context.Context, key string, options ...WatchOption) iter.Seq2[WatchBatch, error] {
	return func(yield func(WatchBatch, error) bool) {
		spec, err := watchSpecOf(key, options)
		if err == nil {
			err = c.driver.Watch(ctx, spec, func(b engine.EventBatch) bool { return yield(watchBatchOf(b), nil) })
		}
		if err != nil {
			yield(WatchBatch{}, err)
		}
	}
}

func watchBatchOf(b engine.EventBatch) WatchBatch {
	batch := WatchBatch{Revision: b.Revision, ClusterID: b.ClusterID, Reset: b.Reset, Listing: b.Listing, More: b.More}
	batch.Events = slices.Grow(batch.Events, len(b.Events))
	for _, e := range b.Events {
		batch.Events = append(batch.Events, Event{Type: EventType(e.Type), KeyValue: e.KeyValue})
	}
	return batch
}
