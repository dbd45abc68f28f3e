package parts

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/state/cow"
	"github.com/kvonce/kvonce/internal/sys/progress"
)

// maxBytes keeps a part far below the size limit of an upload.
const maxBytes = 16 << 30

// maxRecords returns the limit for a part of an archive with the given number of messages. A restore
// needs several parts to use several CPUs, but each becomes a generation that all lookups probe.
func maxRecords(archived uint64) uint64 {
	return max(64, min(archived/8, 4_000_000), min(archived/32, 64_000_000))
}

// Needed reports whether a base of a state keeps its archived messages in parts.
func Needed(s *fsm.State) bool {
	return s.Level() >= fsm.GenerationsLevel && s.Inbox().Extent().Len() > 0
}

// Writer provides the parts for one base.
type Writer struct {
	History *history.History
	State   *fsm.State // its archived messages must be protected from cleanup
	Node    string
	// Recipients is the hash of the keys for which History encrypts.
	Recipients string
	Now        time.Time
	// Strict reuses only the parts whose whole content this node can confirm, and downloads them all.
	Strict bool
	// Stream passes what write produces to put, and returns when both have returned.
	Stream func(ctx context.Context, write func(io.Writer) error, put func(context.Context, io.Reader) error) error
	Log    *slog.Logger

	// Uploaded is the size of the parts that Write has stored, even if it failed.
	Uploaded int64

	covered  uint64 // the number of live messages that are in parts so far
	progress *progress.Counter
}

// Write returns parts that hold exactly the state's archived messages, in the order of time. It
// uploads those that the store lacks.
func (w *Writer) Write(ctx context.Context) ([]history.Part, error) {
	extent := w.State.Inbox().Extent()
	w.progress = progress.NewCounter(func(uint64) {
		w.Log.Info("writing the parts of a base", "messages", w.covered, "of", extent.Len(), "uploaded_MiB", w.Uploaded>>20)
	})
	list, err := w.reusable(ctx)
	if err != nil {
		return nil, err
	}
	if list, err = w.fillGaps(ctx, list); err != nil || AddUp(list, extent) {
		return list, err
	}
	if list, err = w.withoutWrong(ctx, list); err != nil {
		return nil, err
	}
	if list, err = w.fillGaps(ctx, list); err != nil || AddUp(list, extent) {
		return list, err
	}
	return nil, &inbox.ArchiveError{Err: fmt.Errorf("%w: its records do not add up to the stored totals", inbox.ErrArchiveCorrupt)}
}

// withoutWrong compares every part with the archive. It also leaves out those that it cannot compare
// in full, because the writer of one wrong part may have written others.
func (w *Writer) withoutWrong(ctx context.Context, list []history.Part) (right []history.Part, err error) {
	w.Log.Warn("the parts of the continuous backup differ from this node's archive; comparing each of them")
	for _, p := range list {
		if p.Live, err = w.measure(ctx, p); err != nil {
			return nil, err
		}
		if p.Live == p.Stored {
			right = append(right, p)
		}
	}
	return right, nil
}

// fillGaps adds new parts for the times that a sorted list does not cover.
func (w *Writer) fillGaps(ctx context.Context, kept []history.Part) (list []history.Part, err error) {
	w.covered = 0
	for _, p := range kept {
		w.covered += p.Live.Records
	}
	var from uint64
	for _, p := range kept {
		if list, err = w.appendNew(ctx, list, from, p.From); err != nil {
			return nil, err
		}
		list, from = append(list, p), p.Before
	}
	return w.appendNew(ctx, list, from, w.State.Inbox().Extent().Bound())
}

func (w *Writer) appendNew(ctx context.Context, list []history.Part, from, end uint64) ([]history.Part, error) {
	for from < end {
		before, size, err := w.cut(ctx, from, end)
		if err != nil || size.Records == 0 {
			return list, err
		}
		p, err := w.upload(ctx, from, before)
		if err != nil {
			return nil, err
		}
		list, from = append(list, p), before
	}
	return list, nil
}

// fits reports whether one part may hold messages with the given totals.
func (w *Writer) fits(t history.Totals) bool {
	return t.Bytes <= maxBytes && t.Records <= maxRecords(w.State.Inbox().Extent().Len())
}

var errFull = errors.New("the part is full")

// cut returns where a part that starts at from ends, and its totals. The part reaches end, or is at
// least half full. Messages can arrive in bursts, so cut counts them in steps of adaptive length. It
// never splits a millisecond.
func (w *Writer) cut(ctx context.Context, from, end uint64) (before uint64, size history.Totals, _ error) {
	for step := max(1, (end-from)>>10); from < end; {
		step = min(step, end-from)
		more, err := w.scan(ctx, from, from+step, func(_ []byte, sofar history.Totals) error {
			if step > 1 && !w.fits(size.Plus(sofar)) {
				return errFull
			}
			return nil
		})
		switch {
		case err == nil:
			from, size, step = from+step, size.Plus(more), 2*step
		case !errors.Is(err, errFull):
			return 0, size, err
		case w.fits(size.Plus(size)):
			step = max(1, step/4)
		default:
			return from, size, nil
		}
	}
	return end, size, nil
}

func (w *Writer) upload(ctx context.Context, from, before uint64) (history.Part, error) {
	cursors, err := w.State.Inbox().CursorsIn(from, before)
	if err != nil {
		return history.Part{}, err
	}
	p := history.Part{From: from, Before: before, Index: w.State.Index(), Recipients: w.Recipients, Node: w.Node,
		Written: w.Now.UTC().Truncate(time.Second), Cursors: cursors}
	var stored history.Totals
	records := func(write func([]byte) error) (err error) {
		stored, err = w.scan(ctx, from, before, func(record []byte, _ history.Totals) error {
			w.covered++
			return write(record)
		})
		return err
	}
	err = w.Stream(ctx, func(out io.Writer) error { return encode(out, records) },
		func(ctx context.Context, content io.Reader) (err error) {
			p, err = w.History.PutPart(ctx, p, content)
			return err
		})
	if err != nil {
		return p, err
	}
	p.Stored, p.Live, w.Uploaded = stored, stored, w.Uploaded+p.Size
	return p, w.History.PutReceipt(ctx, p)
}

// measure returns the totals of the state's messages in the range of a part.
func (w *Writer) measure(ctx context.Context, p history.Part) (history.Totals, error) {
	return w.scan(ctx, p.From, p.Before, func([]byte, history.Totals) error { return nil })
}

// scan passes each encoded message in a range of time to f, with the totals up to and including it.
func (w *Writer) scan(ctx context.Context, from, before uint64, f func([]byte, history.Totals) error) (t history.Totals, stop error) {
	var record []byte
	err := w.State.Inbox().ScanPeriod(from, before, func(r *inbox.Record) bool {
		record = r.Append(record[:0])
		t = t.Plus(history.Totals{Records: 1, Bytes: r.Size(), Digest: cow.Hash(inbox.KindRecord, record)})
		if stop = f(record, t); stop == nil && t.Records%256 == 1 {
			w.progress.Add(1)
			stop = context.Cause(ctx)
		}
		return stop == nil
	})
	return t, cmp.Or(err, stop)
}
