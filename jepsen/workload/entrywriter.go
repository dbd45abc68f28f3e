package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

// The writers of the entries workload. Each name is that of a process and of its clients.
const (
	txnWriter     = "entries-txn"
	messageWriter = "entries-message"
	batchWriter   = "entries-batch"
	// journalWriter often restarts in the middle of a labeled write, and then calls Recall.
	journalWriter = "entries-journal"
)

const (
	entriesConsumer = "entries"
	balanceKey      = "entries/balance"
	// emptyKey never exists, and strayKey sorts after every entry.
	emptyKey = "entries/empty"
	strayKey = history.KeptEntries + "stray"
	// A writer provokes each of two failures once in every failureCycle bookings.
	failureCycle = 10
)

// entryWriter makes one call at a time.
type entryWriter struct {
	*Entries
	name     string
	random   *rand.Rand
	bookings int

	// interrupted is the labeled write whose result the next client must recall, or nil.
	interrupted *history.Operation
	lastTook    time.Duration // the duration of the last labeled write that was not interrupted
}

func (w *entryWriter) run(ctx context.Context) {
	options := []client.Option{client.WithName(w.name)}
	if w.name == journalWriter {
		options = append(options, client.WithJournal(w.Journal))
	}
	w.withClients(ctx, func(c *client.Client) { w.live(ctx, c) }, options...)
	if w.interrupted != nil {
		w.Recorder.Operation(*w.interrupted)
	}
}

// live simulates one process.
func (w *entryWriter) live(ctx context.Context, c *client.Client) {
	if w.interrupted != nil {
		w.recall(ctx, c)
	}
	for ; ctx.Err() == nil; w.pause(ctx) {
		switch w.name {
		case txnWriter:
			w.commit(ctx, c, w.newBooking())
		case messageWriter:
			w.deliver(ctx, c, w.newBooking())
		case batchWriter:
			w.deliver(ctx, c, w.newBooking(), w.newBooking(), w.newBooking())
		case journalWriter:
			if w.commitLabeled(ctx, c); w.interrupted != nil {
				closeWithin(c, 0) // leaves an unresolved request in the journal
				return
			}
		}
	}
}

func (w *entryWriter) newBooking() history.Booking {
	b := history.Booking{ID: w.Recorder.NextID(), Relation: history.AtLeast, Operand: w.random.Int64N(2)}
	if w.random.IntN(2) == 0 {
		b.Relation = history.AtMost
	}
	switch w.bookings++; w.bookings % failureCycle {
	case 0:
		b.MustFail, b.MustFailAt = "LATER_KEY_EXISTS", strayKey
	case failureCycle / 2:
		b.MustFail, b.MustFailAt = "BELOW_MIN", emptyKey
	}
	return b
}

// txnOf adds a booking's comparison and operations to txn.
func txnOf(txn *client.Txn, b history.Booking) *client.Txn {
	condition := client.Number(balanceKey).GreaterOrEqual(b.Operand)
	if b.Relation == history.AtMost {
		condition = client.Number(balanceKey).LessOrEqual(b.Operand)
	}
	return txn.If(condition).Then(branchOf(b, true)...).Else(branchOf(b, false)...)
}

func branchOf(b history.Booking, succeeded bool) []client.Op {
	ops := []client.Op{client.OpIncrement(balanceKey, deltaOf(b, succeeded))}
	for position, prefix := range history.EntryPrefixes {
		entry := history.Entry{Booking: b.ID, Position: position, Succeeded: succeeded}
		ops = append(ops, client.OpPutNext(prefix, entry.Value()))
	}
	switch b.MustFailAt { // Either failure must undo the entries.
	case strayKey:
		ops = append(ops, client.OpPut(strayKey, nil), client.OpPutNext(history.KeptEntries, nil))
	case emptyKey:
		ops = append(ops, client.OpIncrementWithMin(emptyKey, -1, 0))
	}
	return ops
}

// deltaOf moves the balance toward the operand, so that the two are often equal.
func deltaOf(b history.Booking, succeeded bool) int64 {
	if succeeded == (b.Relation == history.AtLeast) {
		return -1
	}
	return 1
}

func (w *entryWriter) commit(ctx context.Context, c *client.Client, b history.Booking) {
	ctx, cancel := lingering(ctx)
	defer cancel()
	op := w.begin(b)
	result, err := txnOf(c.Txn(), b).Commit(ctx)
	w.end(op, result.Succeeded, result.Ops, err)
}

// commitLabeled sets w.interrupted instead of recording a write whose outcome is unknown. It also
// discards some known results, as a crash would.
func (w *entryWriter) commitLabeled(ctx context.Context, c *client.Client) {
	crashes, timeout := w.random.IntN(restartOneIn) == 0, resolveTimeout
	if crashes {
		timeout = time.Duration(2 * w.random.Float64() * float64(w.lastTook))
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	op, began := w.begin(w.newBooking()), time.Now()
	result, err := txnOf(c.Labeled(fmt.Sprint(op.ID)).Txn(), *op.Booking).Commit(ctx)
	if crashes || client.OutcomeOf(err) == client.Unknown {
		w.interrupted = &op
		return
	}
	w.lastTook = time.Since(began)
	w.end(op, result.Succeeded, result.Ops, err)
}

// recall records the interrupted write with the result that Recall reports.
func (w *entryWriter) recall(ctx context.Context, c *client.Client) {
	ctx, cancel := lingering(ctx)
	defer cancel()
	op := *w.interrupted
	w.interrupted = nil
	result, found, err := c.Recall(ctx, fmt.Sprint(op.ID))
	if !found {
		err = &client.Error{Code: client.CodeNotSent, Outcome: client.NotApplied}
	}
	w.end(op, result.Succeeded, result.Ops, err)
}

// deliver sends the bookings as messages, and sometimes sends them again.
func (w *entryWriter) deliver(ctx context.Context, c *client.Client, bookings ...history.Booking) {
	ctx, cancel := lingering(ctx)
	defer cancel()
	for range 1 + w.random.IntN(3)/2 {
		var ops []history.Operation
		var items []client.BatchItem
		for _, b := range bookings {
			ops = append(ops, w.begin(b))
			message := client.Message{Key: fmt.Sprint(b.ID)}
			items = append(items, client.BatchItem{Message: message, Txn: txnOf(c.Txn(), b), RecordFailed: true})
		}
		// ProcessBatch sends a single item as Process does.
		for i, result := range c.Consumer(entriesConsumer).ProcessBatch(ctx, items) {
			w.end(ops[i], result.Receipt.Txn.Succeeded, result.Receipt.Txn.Ops, result.Err)
		}
	}
}

func (w *entryWriter) begin(b history.Booking) history.Operation {
	return history.Operation{ID: w.Recorder.NextID(), Process: w.name, Kind: history.Book, Key: history.KeptEntries,
		Booking: &b, Outcome: history.Unknown, Start: w.Recorder.Now()}
}

func (w *entryWriter) end(op history.Operation, succeeded bool, results []client.OpResult, err error) {
	b := op.Booking
	if err == nil && len(results) > 0 {
		b.Succeeded, b.Balance = succeeded, results[0].Number-deltaOf(*b, succeeded)
		for _, result := range results[1:] {
			b.Keys = append(b.Keys, result.Key)
		}
	}
	if failure, ok := errors.AsType[*client.Error](err); ok {
		b.FailedAt = failure.Key
	}
	op.End = w.Recorder.Now()
	fillOutcome(&op, client.Meta{}, err)
	w.Recorder.Operation(op)
}
