package workload

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

const (
	// watchHeartbeat is short, so that progress reports are checked during faults too.
	watchHeartbeat = 500 * time.Millisecond
	// rewatchPause is the delay before a failed watch is restarted.
	rewatchPause = 300 * time.Millisecond
	// A slow watcher stalls periodically. slowStall is the duration of a stall, and slowBatches is
	// the number of batches between stalls.
	slowStall, slowBatches = 2 * time.Second, 30
)

// watcher records calls of Client.Watch.
type watcher struct {
	watches *Watches
	name    string
	client  *client.Client
	// request describes the next watch. The cluster field is the ID of the cluster that the
	// request's revision belongs to.
	request history.WatchRecord
	cluster string
	// A quiet watcher receives only batches that contain events.
	quiet, slow bool
	// reached is the revision of the last complete batch. The target field is the revision that the
	// watcher must reach, and is set at the end of the run.
	reached, target atomic.Uint64
}

// follow watches until ctx is done. After an error, it restarts the watch as an application would.
func (w *watcher) follow(ctx context.Context) {
	for {
		op := w.watch(ctx)
		Sleep(ctx, rewatchPause)
		if ctx.Err() != nil {
			op.Watch.Target = w.target.Load()
			w.watches.Recorder.Operation(op)
			return
		}
		w.watches.Recorder.Operation(op)
		if reached := w.reached.Load(); op.Watch.Gone || endedInListing(op) {
			w.request.After, w.request.Listing, w.cluster = 0, true, ""
		} else if reached > 0 {
			w.request.After, w.request.Listing = reached, false
		}
	}
}

// await waits until the watcher has reached a revision, or ctx is done.
func (w *watcher) await(ctx context.Context, revision uint64) {
	for ctx.Err() == nil && w.reached.Load() < revision {
		Sleep(ctx, 10*time.Millisecond)
	}
}

func endedInListing(op history.Operation) bool {
	batches := op.Watch.Batches
	return len(batches) > 0 && batches[len(batches)-1].More
}

// watch runs one watch until ctx is done or the watch fails.
func (w *watcher) watch(ctx context.Context) history.Operation {
	recorder, record := w.watches.Recorder, w.request
	op := history.Operation{ID: recorder.NextID(), Process: w.name, Kind: history.Watch, Key: record.Start,
		Watch: &record, Outcome: history.Applied, Start: recorder.Now()}
	for b, err := range w.client.Watch(ctx, record.Start, w.options()...) {
		if err != nil {
			if record.Gone = errors.Is(err, client.ErrHistoryGone); !record.Gone && ctx.Err() == nil {
				op.Code = codeOf(err)
			}
			break
		}
		record.Batches = append(record.Batches, batchOf(b, recorder.Now()))
		if !b.More {
			w.cluster = b.ClusterID
			w.reached.Store(b.Revision)
		}
		w.watches.observe(b)
		if w.slow && len(record.Batches)%slowBatches == 0 {
			Sleep(w.watches.traffic, slowStall)
		}
	}
	op.End = recorder.Now()
	return op
}

func (w *watcher) options() []client.WatchOption {
	r := &w.request
	options := []client.WatchOption{client.WatchHeartbeat(watchHeartbeat)}
	add := func(wanted bool, o client.WatchOption) {
		if wanted {
			options = append(options, o)
		}
	}
	add(r.End != r.Start+"\x00", client.WatchUntil(r.End))
	add(r.Listing, client.WatchWithListing())
	add(r.After > 0, client.WatchAfter(r.After))
	add(r.After > 0 && w.cluster != "", client.WatchCluster(w.cluster))
	add(!r.Listing && !r.NoReset, client.WatchWithReset())
	add(r.Listing && r.NoReset, client.WatchWithoutReset())
	add(!w.quiet, client.WatchProgress())
	return options
}

var keyEventTypes = map[client.EventType]history.KeyEventType{
	client.EventPut: history.KeyPut, client.EventDelete: history.KeyDeleted, client.EventExpire: history.KeyExpired,
}

func batchOf(b client.WatchBatch, at int64) history.Batch {
	batch := history.Batch{At: at, Revision: b.Revision, Reset: b.Reset, Listing: b.Listing, More: b.More}
	for _, e := range b.Events {
		value := strings.Clone(strings.TrimRight(string(e.Value), padding))
		batch.Events = append(batch.Events, history.KeyEvent{Type: keyEventTypes[e.Type], Key: e.Key,
			Revision: e.ModRevision, Value: value, Created: e.CreateRevision, Version: e.Version})
	}
	return batch
}
