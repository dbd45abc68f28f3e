package workload

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

const (
	// changePause is the delay between writes to watched keys.
	changePause = 50 * time.Millisecond
	// visitLength is how long a short-lived watcher runs.
	visitLength = 700 * time.Millisecond
	// catchUpTimeout limits the wait for watchers to catch up. It leaves time to read the ledger
	// afterwards, so that the checker can identify a stuck watcher.
	catchUpTimeout = 40 * time.Second
)

// Watches changes a few keys and watches them in many ways. Unlike a Workload, it outlives the
// traffic, because its watchers must catch up at the end. Call Start, then Finish, then Close.
type Watches struct {
	Recorder *Recorder
	Seed     uint64
	Open     Opener
	// Pinned maps each node ID to the options of a client that uses only that node.
	Pinned map[string][]client.Option
	// PaddingBytes makes some values large.
	PaddingBytes int

	// The traffic context is done when the faults are over. The watchers context is done when
	// Finish or Close stops the watchers.
	traffic, watchers context.Context
	stopWatchers      context.CancelFunc
	// active tracks the goroutines that exit when the traffic stops.
	active, watching sync.WaitGroup
	clients          []*client.Client
	changer          *changer
	standing         []*watcher
	// oldRevision is the revision of a write that was acknowledged some time ago.
	oldRevision atomic.Uint64
	seen        [client.EventExpire + 1]atomic.Bool
}

// Start starts the writer and the watchers. The writer stops when the traffic context is done.
func (w *Watches) Start(traffic context.Context) error {
	w.traffic = traffic
	w.watchers, w.stopWatchers = context.WithCancel(context.WithoutCancel(traffic))
	shared, err := w.open(traffic)
	if err != nil {
		return err
	}
	w.changer = &changer{open: w.Open, paddingBytes: w.PaddingBytes, Worker: Worker{Process: "chg", Client: shared,
		Recorder: w.Recorder, writeTimeout: callTimeout, Random: rand.New(rand.NewPCG(w.Seed, 27))}}
	all := history.WatchRecord{Start: watchedStart, End: watchedEnd, Listing: true}
	w.standing = []*watcher{
		{name: "roaming", client: shared, request: all, quiet: true},
		{name: "slow", client: shared, request: all, slow: true},
		{name: "strict", client: shared, request: history.WatchRecord{Start: markerKey, End: watchedStart + "b/2", NoReset: true}},
		{name: "one-key", client: shared, request: history.WatchRecord{Start: markerKey, End: markerKey + "\x00"}},
	}
	for node, options := range w.Pinned {
		pinned, err := w.open(traffic, options...)
		if err != nil {
			return err
		}
		w.standing = append(w.standing, &watcher{name: node, client: pinned, request: all})
	}
	for _, s := range w.standing {
		s.watches = w
		w.watching.Go(func() { s.follow(w.watchers) })
	}
	w.active.Go(func() { w.write(traffic) })
	w.active.Go(func() { w.visit(traffic) })
	return nil
}

func (w *Watches) open(ctx context.Context, options ...client.Option) (*client.Client, error) {
	c, err := w.Open(ctx, append(options, client.WithName("watches"))...)
	if err == nil {
		w.clients = append(w.clients, c)
	}
	return c, err
}

func (w *Watches) write(ctx context.Context) {
	var revisions []uint64
	for ; ctx.Err() == nil; Sleep(ctx, changePause) {
		if op := w.changer.step(ctx); op.Outcome == history.Applied {
			revisions = append(revisions, op.Revision)
			w.oldRevision.Store(revisions[max(0, len(revisions)-1-int(op.Revision%100))])
		}
	}
}

// visit runs short watches on each client in turn. A watch starts with a listing, after an old
// revision, or at the current revision.
func (w *Watches) visit(ctx context.Context) {
	random := rand.New(rand.NewPCG(w.Seed, 28))
	for i := 0; ctx.Err() == nil; i++ {
		v := &watcher{watches: w, name: "visitor", client: w.clients[i%len(w.clients)],
			request: history.WatchRecord{Start: watchedStart, End: watchedEnd, NoReset: random.IntN(2) == 0}}
		switch random.IntN(4) {
		case 0:
		case 1:
			v.request.Listing = true
		default:
			v.request.After = w.oldRevision.Load()
		}
		// Do not use a deadline, because it would propagate to the node and could expire there
		// first.
		visiting, cancel := context.WithCancel(ctx)
		leave := time.AfterFunc(visitLength, cancel)
		w.Recorder.Operation(v.watch(visiting))
		<-visiting.Done()
		leave.Stop()
	}
}

func (w *Watches) observe(b client.WatchBatch) {
	for _, e := range b.Events {
		if !b.Listing && int(e.Type) < len(w.seen) {
			w.seen[e.Type].Store(true)
		}
	}
}

// Finish requires all watchers to catch up, except those that are pinned to absent nodes. The
// traffic must have stopped, and the cluster must be healthy.
func (w *Watches) Finish(ctx context.Context, absent map[string]bool) error {
	w.active.Wait()
	waiting, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	// On a slow machine, the traffic may not have produced every type of event.
	for waiting.Err() == nil && !w.sawEveryType() {
		w.changer.step(waiting)
		Sleep(waiting, changePause)
	}
	w.catchUp(waiting, slices.DeleteFunc(slices.Clone(w.standing), func(s *watcher) bool { return absent[s.name] }))
	w.stopWatchers()
	w.watching.Wait()
	return w.Recorder.recordLedger(ctx, history.ChangeLedger, func(op *history.Operation) (err error) {
		op.Revisions, err = readLedger(ctx, w.changer.Client, history.ChangeLedger)
		return err
	})
}

func (w *Watches) sawEveryType() bool {
	return w.seen[client.EventPut].Load() && w.seen[client.EventDelete].Load() && w.seen[client.EventExpire].Load()
}

// catchUp writes a key and waits until the watchers have reached the revision of that write. Before
// the write, it starts a new watcher that lists the keys. The listing reveals any removal that all
// other watchers have missed.
func (w *Watches) catchUp(ctx context.Context, watchers []*watcher) {
	var marker history.Operation
	last := &watcher{watches: w, name: "last", client: w.changer.Client,
		request: history.WatchRecord{Start: watchedStart, End: watchedEnd, Listing: true}}
	w.watching.Go(func() { last.follow(w.watchers) })
	last.await(ctx, 1)
	for ctx.Err() == nil && (marker.Outcome != history.Applied || marker.Revision == 0) {
		marker = w.changer.commit(ctx, w.changer.Client, w.changer.put(markerKey))
	}
	for _, s := range append(watchers, last) {
		s.target.Store(marker.Revision)
		s.await(ctx, marker.Revision)
	}
}

// Close stops the watchers and closes all clients. The traffic must have stopped.
func (w *Watches) Close() {
	w.stopWatchers()
	w.active.Wait()
	w.watching.Wait()
	if w.changer != nil {
		w.changer.endOwner(time.Second)
	}
	for _, c := range w.clients {
		closeWithin(c, time.Second)
	}
}
