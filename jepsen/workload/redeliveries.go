package workload

import (
	"context"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

const (
	// largeResult is the size of a large message result. It leaves space for the transaction's
	// response within the limit of 1 MiB.
	largeResult = 1<<20 - 256
	// finalRedeliveries is the approximate number of messages that are delivered once more at the
	// end of a run.
	finalRedeliveries = 100
)

// Redeliveries is a workload that delivers new messages, and redelivers old messages that the nodes
// have already archived. It uses three consumers: the "lasting" consumer, a consumer with a short
// retention whose keys are reused after they expire, and a consumer whose retention periods keep
// changing.
type Redeliveries struct {
	// Retention is the retention of the "lasting" consumer. If it is 0, that consumer is not
	// declared and none of its messages expire.
	Retention time.Duration
	// LargeEvery controls how often a message has a 1 MiB result: one in every LargeEvery messages,
	// or never if it is 0.
	LargeEvery int
}

// Workload returns the workload for one run.
func (r Redeliveries) Workload() Workload {
	lasting := &stream{consumer: "lasting"}
	if r.Retention > 0 {
		lasting.horizon, lasting.retentions = r.Retention*5/4, []client.Spans{retain(r.Retention, r.Retention)}
	}
	streams := []*stream{lasting, lasting,
		{consumer: "brief", horizon: 4 * time.Second, retentions: []client.Spans{retain(2*time.Second, time.Second)}},
		{consumer: "changing", horizon: 10 * time.Second, retentions: []client.Spans{
			retain(time.Hour, time.Hour), retain(time.Hour, time.Second), retain(time.Hour, time.Hour),
			retain(3*time.Second, 3*time.Second),
		}},
	}
	return Workload{
		Name:  "redelivery",
		Step:  func(ctx context.Context, w *Worker) { r.step(ctx, w, streams[w.Random.IntN(len(streams))]) },
		Final: lasting.sweep,
	}
}

func retain(records, results time.Duration) client.Spans {
	return client.Spans{Retention: records, ResultRetention: results}
}

func (r Redeliveries) step(ctx context.Context, w *Worker, s *stream) {
	if retention, due := s.beginDeclaration(); due {
		s.endDeclaration(w.declare(ctx, s.consumer, retention))
		return
	}
	from, to := s.old()
	if draw := w.Random.Float64(); w.Random.IntN(2) == 0 && from < to {
		_ = w.deliverUnique(ctx, s.consumer, from+int(draw*float64(to-from)), 0) // the outcome is recorded
		return
	}
	number, padding := s.add(), 0
	if r.LargeEvery > 0 && number%r.LargeEvery == 1 {
		padding = largeResult
	}
	_ = w.deliverUnique(ctx, s.consumer, number, padding) // the outcome is recorded
}

// sweep redelivers messages of all ages.
func (s *stream) sweep(ctx context.Context, w *Worker) error {
	from, to := s.old()
	for number := from; number < to; number += 1 + (to-from)/finalRedeliveries {
		for w.deliverUnique(ctx, s.consumer, number, 0) != nil {
			if Sleep(ctx, requestPause); ctx.Err() != nil {
				return fmt.Errorf("redeliver message %d of %s: %w", number, s.consumer, ctx.Err())
			}
		}
	}
	return nil
}

// declare sets a consumer's retention periods, and reports whether it succeeded.
func (w *Worker) declare(ctx context.Context, consumer string, s client.Spans) bool {
	op := history.Operation{Kind: history.Declare, Consumer: consumer,
		Retention: s.Retention, ResultRetention: s.ResultRetention}
	return w.write(ctx, op, func(ctx context.Context) (client.Meta, int64, error) {
		meta, err := w.Client.Inbox().DeclareConsumer(ctx, consumer, s)
		return meta, 0, err
	}, noNumber).Outcome == history.Applied
}

// deliverUnique delivers a message with a result that no other delivery has, so that the response
// shows which delivery was processed.
func (w *Worker) deliverUnique(ctx context.Context, consumer string, number, padding int) error {
	key := strconv.Itoa(number)
	op := history.Operation{ID: w.Recorder.NextID(), Process: w.Process, Kind: history.Deliver, Consumer: consumer, Key: key}
	result := uniqueResult(op.ID, padding)
	op.Argument, op.Start = abridge(result), w.Recorder.Now()
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	txn := w.Client.Txn().Then(client.OpIncrement("deliveries/"+consumer, 1))
	m := client.Message{Key: key, Body: []byte(key)}
	r, err := w.Client.Consumer(consumer).Process(ctx, m, txn, client.RecordResult(result))
	op.End, op.Answer, op.Duplicate, op.Absent = w.Recorder.Now(), abridge(r.Result), r.Duplicate, r.ResultGone
	if len(r.Txn.Ops) > 0 {
		op.Number = r.Txn.Ops[0].Number
	}
	fillOutcome(&op, r.Txn.Meta, err)
	w.Recorder.Operation(op)
	return err
}

// uniqueResult returns a result that is unique to id. A padded result consists of random bytes,
// which the archive cannot compress.
func uniqueResult(id uint64, padding int) []byte {
	name := strconv.AppendUint(nil, id, 10)
	if padding == 0 {
		return name
	}
	result := make([]byte, padding)
	_, _ = rand.NewChaCha8(sha256.Sum256(name)).Read(result) // never fails
	return result
}

// abridge replaces a large result with its size and hash, to keep the history small.
func abridge(result []byte) string {
	if len(result) <= sha256.Size {
		return string(result)
	}
	return fmt.Sprintf("%d bytes with SHA-256 %x", len(result), sha256.Sum256(result))
}
