package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

// The senders of the batch workload. Each name is that of a process and of its clients.
const (
	// PlainSender calls ProcessBatch.
	PlainSender = "batch-plain"
	// JournalSender calls ProcessBatch with a journal, and often restarts in the middle of a call.
	JournalSender = "batch-journal"
	// RunSender calls Consumer.Run.
	RunSender = "batch-run"
	// HandleSender calls Consumer.Handle concurrently, without leases.
	HandleSender = "batch-handle"
	// LeaseSender does the same with the default lease, so its batches hold Begin and Complete calls.
	LeaseSender = "batch-lease"
)

const (
	batchConsumer = WorkerPrefix + "batches"
	// A sender works on one entity in each of its lanes, and replaces it after entityMessages.
	batchLanes, entityMessages = 4, 20
	// One in failOneIn deliveries is made to fail, and one in restartOneIn calls is interrupted.
	failOneIn, restartOneIn = 8, 5
)

// Batches is a workload that sends the messages of several entities together, and redelivers each
// until it is settled, as a broker would. Call Start, then Finish or Close.
type Batches struct {
	Recorder *Recorder
	Seed     uint64
	Open     Opener
	// Journal is the path of the JournalSender's journal.
	Journal string
	// Pause is the time between the calls of one sender.
	Pause time.Duration
	// Padding is the number of bytes that are added to the result of each message.
	Padding atomic.Int64

	senders []*batchSender
	halt    context.CancelFunc
	running sync.WaitGroup
}

// batchSender makes one call at a time, for entities that no other sender uses.
type batchSender struct {
	*Batches
	name     string
	random   *rand.Rand
	lanes    []lane
	requests atomic.Int64 // the batch requests of the current operation, if they are counted
}

// lane holds the highest sequences of an entity that were sent, and settled without a gap.
type lane struct {
	entity        string
	sent, settled uint64
}

// LanePrefix returns the prefix of the keys that all senders write in the given lane.
func LanePrefix(lane int) string { return fmt.Sprint(history.BatchLedger, lane, "/") }

// Start starts the named senders.
func (b *Batches) Start(ctx context.Context, senders ...string) {
	ctx, b.halt = context.WithCancel(ctx)
	for i, name := range senders {
		s := &batchSender{Batches: b, name: name, random: rand.New(rand.NewPCG(b.Seed, uint64(70+i)))}
		s.lanes = make([]lane, batchLanes)
		if s.callsHandle() {
			s.lanes = make([]lane, handleLanes)
		}
		b.senders = append(b.senders, s)
		b.running.Go(func() {
			for ; ctx.Err() == nil; Sleep(ctx, b.Pause) {
				s.live(ctx)
			}
		})
	}
}

// Close stops the senders.
func (b *Batches) Close() {
	b.halt()
	b.running.Wait()
}

// Finish stops the senders, settles their remaining messages and reads the ledger.
func (b *Batches) Finish(ctx context.Context) error {
	b.Close()
	c, err := b.Open(ctx)
	if err != nil {
		return err
	}
	defer closeWithin(c, time.Second)
	for _, s := range b.senders {
		for rest := s.unsettled(0); len(rest) > 0; rest = s.unsettled(0) {
			if s.process(ctx, c, rest, resolveTimeout); ctx.Err() != nil {
				return fmt.Errorf("settle the messages %+v: %w", rest, ctx.Err())
			}
			Sleep(ctx, requestPause)
		}
	}
	return b.Recorder.recordLedger(ctx, history.BatchLedger, func(op *history.Operation) error {
		op.Values = map[string]string{}
		for kv, err := range c.List(ctx, history.BatchLedger) {
			if err != nil {
				return err
			}
			op.Values[kv.Key] = string(kv.Value)
		}
		return nil
	})
}

// live simulates one process.
func (s *batchSender) live(ctx context.Context) {
	options := []client.Option{client.WithName(s.name)}
	switch s.name {
	case JournalSender:
		options = append(options, client.WithJournal(s.Journal))
	case RunSender, HandleSender, LeaseSender:
		options = append(options, countBatchRequests(&s.requests))
	}
	c, err := s.Open(ctx, options...)
	if err != nil {
		return
	}
	consumer := c.Consumer(batchConsumer, client.WithoutLease())
	if s.name == LeaseSender {
		consumer = c.Consumer(batchConsumer)
	}
	for took := time.Duration(0); ctx.Err() == nil; Sleep(ctx, s.Pause) {
		began := time.Now()
		switch {
		case s.name == RunSender:
			s.consume(ctx, c, s.next())
		case s.callsHandle():
			s.handle(ctx, c, consumer, s.heads())
			Sleep(ctx, s.Pause) // Its operations are much larger.
		case s.name == JournalSender && s.random.IntN(restartOneIn) == 0:
			s.process(ctx, c, s.next(), time.Duration(s.random.Float64()*float64(took)))
			closeWithin(c, 0) // leaves an unresolved request in the journal
			return
		default:
			s.process(ctx, c, s.next(), resolveTimeout)
		}
		took = time.Since(began)
	}
	closeWithin(c, time.Second)
}

// next returns the messages for a call: new ones, unsettled ones, and sometimes duplicates.
func (s *batchSender) next() []history.Delivery {
	s.replaceFinishedEntities()
	for i := range s.lanes {
		l := &s.lanes[i]
		l.sent = min(max(l.sent, l.settled+1+s.random.Uint64N(2)), entityMessages)
	}
	return s.unsettled(s.random.Uint64N(2))
}

func (s *batchSender) replaceFinishedEntities() {
	for i, l := range s.lanes {
		if l.entity == "" || l.settled == entityMessages {
			s.lanes[i] = lane{entity: fmt.Sprint(LanePrefix(i%batchLanes), s.Recorder.NextID())}
		}
	}
}

// unsettled interleaves the unsettled messages of all lanes. Each lane begins with up to the given
// number of duplicates.
func (s *batchSender) unsettled(duplicates uint64) (all []history.Delivery) {
	for offset := range uint64(entityMessages) {
		for _, l := range s.lanes {
			if sequence := l.settled - min(duplicates, l.settled) + 1 + offset; sequence <= l.sent {
				all = append(all, history.Delivery{Entity: l.entity, Sequence: sequence, Outcome: history.Unknown})
			}
		}
	}
	return all
}

// process makes one call of ProcessBatch and records it.
func (s *batchSender) process(ctx context.Context, c *client.Client, all []history.Delivery, timeout time.Duration) {
	op := s.begin(history.ProcessBatch, all)
	var items []client.BatchItem
	for _, d := range all {
		items = append(items, s.item(c, d, history.BatchEntry(d.Sequence, op.ID)))
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for i, result := range c.Consumer(batchConsumer).ProcessBatch(ctx, items) {
		fillDelivery(&all[i], result.Receipt, result.Err)
	}
	s.end(op)
}

// item returns a message that appends entry to its entity's key, unless it is made to fail.
func (s *batchSender) item(c *client.Client, d history.Delivery, entry string) client.BatchItem {
	txn, missing := c.Txn().Then(client.OpAppend(d.Entity, []byte(entry))), d.Entity+"/missing"
	switch s.random.IntN(2 * failOneIn) {
	case 0:
		txn = txn.If(client.Exists(missing))
	case 1: // fails after the append, which must be undone
		txn = txn.Then(client.OpIncrementWithMin(missing, -1, 0))
	}
	result := entry + strings.Repeat(" ", int(s.Padding.Load()))
	m := messageOf(d)
	if s.name == HandleSender { // Without a lease, Handle sends the messages of an entity singly.
		m.Entity, m.Sequence = "", 0
	}
	return client.BatchItem{Message: m, Txn: txn, Result: []byte(result)}
}

func messageOf(d history.Delivery) client.Message {
	return client.Message{Key: fmt.Sprint(d.Entity, "/", d.Sequence), Entity: d.Entity, Sequence: d.Sequence}
}

func fillDelivery(d *history.Delivery, r client.Receipt, err error) {
	if err != nil {
		if d.Code = codeOf(err); client.OutcomeOf(err) == client.NotApplied {
			d.Outcome = history.Failed
		}
		return
	}
	d.Outcome, d.Result, d.Duplicate = history.Applied, strings.Clone(strings.TrimSpace(string(r.Result))), r.Duplicate
	d.Revision, d.Index, d.Replayed = r.Txn.Revision, r.Txn.Index, r.Txn.Replayed
	if len(r.Txn.Ops) > 0 {
		d.Length = r.Txn.Ops[0].Length
	}
}

func (s *batchSender) begin(kind history.Kind, all []history.Delivery) history.Operation {
	return history.Operation{ID: s.Recorder.NextID(), Process: s.name, Kind: kind, Key: history.BatchLedger,
		Deliveries: all, Outcome: history.Failed, Start: s.Recorder.Now()}
}

// end records a call and advances the lanes. The call is unknown if any of its messages is, and
// otherwise applied if any of them is.
func (s *batchSender) end(op history.Operation) {
	for _, d := range op.Deliveries {
		if d.Outcome != history.Failed && op.Outcome != history.Unknown {
			op.Outcome = d.Outcome
		}
		l := &s.lanes[slices.IndexFunc(s.lanes, func(l lane) bool { return l.entity == d.Entity })]
		if d.Sequence == l.settled+1 && (d.Outcome == history.Applied || d.Code == "STALE") {
			l.settled++
		}
	}
	if op.Outcome != history.Unknown {
		op.End = s.Recorder.Now()
	}
	s.Recorder.Operation(op)
}
