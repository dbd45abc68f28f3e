package service

import (
	"cmp"
	"context"
	"iter"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/watch"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// eventFrameBytes is the memory that an event takes in a frame and its encoding, in addition to its
// key and value.
const eventFrameBytes = 400

// cost returns the memory of an event while it is being sent: a copy, and its encoding.
func (w *watchStream) cost(key, value string) int64 {
	raw := len(key) + len(value)
	encoded := raw
	if size := w.stream.EncodedSize; size != nil {
		encoded = size(key) + size(value)
	}
	return int64(eventFrameBytes + raw + encoded)
}

func (w *watchStream) costOfEvents(events []fsm.Event) (total int64) {
	for i := range events {
		value, _, _ := events[i].Put()
		total += w.cost(events[i].Key(), value)
	}
	return total
}

// deliverCharged delivers a frame for which the account has been charged.
func (w *watchStream) deliverCharged(frame *kvoncev1.WatchResponse, account budget.Account, shared *budget.Encoding) error {
	w.stream.Account, w.stream.Shared = account, shared
	defer func() { w.stream.Account, w.stream.Shared = budget.Account{}, nil }()
	return w.deliver(frame)
}

// sendNext sends the watcher's next batch. It skips an empty batch unless a heartbeat is due. While
// it waits for memory, the watcher is only a position in the history and retains no events.
func (w *watchStream) sendNext(ctx context.Context, watcher *watch.Watcher, heartbeat bool) (sent bool, err error) {
	defer w.returnCredit()
	for {
		sent, missing, err := w.trySendNext(watcher, heartbeat)
		if missing == 0 {
			return sent, err
		}
		watcher.Unread()
		if err := w.changes.Wait(ctx, missing); err != nil {
			return false, err
		}
		w.credit = missing
	}
}

// trySendNext is like sendNext, but returns the amount to wait for if the batch does not fit.
func (w *watchStream) trySendNext(watcher *watch.Watcher, heartbeat bool) (sent bool, missing int64, err error) {
	memory := frameMemories.Get().(*frameMemory)
	defer memory.release()
	batch, err := watcher.Next(memory.events)
	if err != nil && batch.Revision > 0 { // It lets a quiet watch resume on another node without a reset.
		err = cmp.Or(w.deliver(&kvoncev1.WatchResponse{Revision: batch.Revision}), err)
	}
	if err != nil {
		return false, 0, err
	}
	memory.events = batch.Events
	switch {
	case len(batch.Events) == 0 && !heartbeat && !batch.Continued:
		return false, 0, w.authorized()
	case len(batch.Events) == 0:
		w.returnCredit()
		return true, 0, w.deliver(&kvoncev1.WatchResponse{Revision: batch.Revision, Partial: batch.Partial})
	case batch.Large != watch.EventID{}:
		missing, err = w.trySendShared(&batch)
		return true, missing, err
	}
	cost := w.costOfEvents(batch.Events)
	if !w.pay(cost) {
		return false, 2 * cost, nil // the batch may grow in the meantime
	}
	defer w.changes.Give(cost)
	frame := &kvoncev1.WatchResponse{Events: memory.convert(), Revision: batch.Revision, Partial: batch.Partial}
	return true, 0, w.deliverCharged(frame, w.changes, nil)
}

// trySendShared sends a large event. That costs nothing if another watcher is sending it too.
func (w *watchStream) trySendShared(batch *watch.Batch) (missing int64, err error) {
	key := frameKey{batch.Large, w.stream.Format}
	f, cost := w.sharedFrames.join(key)
	if f == nil {
		if cost == 0 {
			cost = w.costOfEvents(batch.Events)
		}
		if !w.pay(cost) {
			return cost, nil
		}
		f = w.sharedFrames.start(key, w.changes, cost)
	}
	defer w.sharedFrames.leave(f)
	w.returnCredit()
	frame := f.frameOf(batch)
	clear(batch.Events) // the frame has its own copy
	return 0, w.deliverCharged(frame, f.account, &f.encoding)
}

// pay takes a frame's cost from the credit that the watch has waited for, or else from its account.
func (w *watchStream) pay(cost int64) bool {
	paid := cost <= w.credit
	if paid {
		w.credit -= cost
	}
	w.returnCredit()
	return paid || w.changes.TryTake(cost)
}

func (w *watchStream) returnCredit() {
	w.changes.Give(w.credit)
	w.credit = 0
}

// reserveForListing waits for the memory of the listing's next frame. Its size is unknown until it
// is built, so the amount is that of the largest value.
func (w *watchStream) reserveForListing(ctx context.Context) error {
	w.holdForListing(0)
	reserve := int64(2 * (listingFrameBytes + w.replica.View().Settings()[fsm.MaxValueBytes]))
	if err := w.listing.Wait(ctx, reserve); err != nil {
		return err
	}
	w.held = reserve
	return nil
}

// holdForListing changes the reservation to the memory that is in use.
func (w *watchStream) holdForListing(size int64) {
	w.listing.Charge(size)
	w.listing.Give(w.held)
	w.held = size
}

// list sends a listing. The memory for its first frame must have been reserved.
func (w *watchStream) list(ctx context.Context, listing iter.Seq[fsm.KeyValue], revision uint64) error {
	defer w.holdForListing(0)
	slots, admitted := w.budgets.Listings.For(w.user), false
	for frame := range listingFrames(listing) {
		if frame.Partial && !admitted {
			if admitted = slots.Take(1); !admitted {
				return errTooManyListings
			}
			defer slots.Give(1)
		}
		w.holdForListing(w.costOfListing(frame))
		frame.Listing, frame.Revision = true, revision
		if err := w.deliverCharged(frame, w.listing, nil); err != nil || !frame.Partial {
			return err
		}
		frame.Events = nil
		if err := w.reserveForListing(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (w *watchStream) costOfListing(frame *kvoncev1.WatchResponse) (total int64) {
	if w.stream.EncodedSize == nil {
		return int64(len(frame.GetEvents())*eventFrameBytes + 2*frame.SizeVT())
	}
	for _, e := range frame.GetEvents() {
		total += w.cost(string(e.GetKv().GetKey()), string(e.GetKv().GetValue()))
	}
	return total
}
