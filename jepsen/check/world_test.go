package check_test

import (
	"math/rand/v2"
	"strconv"
	"strings"

	"github.com/kvonce/kvonce/jepsen/history"
)

// simulator is a sequential model that generates histories. It runs random operations one at a time
// and widens their start and end times so that they appear concurrent. Each operation takes effect
// between its start and its end.
type simulator struct {
	*rand.Rand
	now        int64 // the time at which the current operation takes effect
	next       uint64
	index      uint64
	ops        []history.Operation
	effectTime map[uint64]int64 // by operation ID; absent if the operation had no effect

	lists    map[string][]string
	counters map[string]int64

	unknown    float64 // fraction of writes with an unknown outcome
	dropped    float64 // fraction of the writes with an unknown outcome that have no effect
	failed     float64
	serial     float64 // fraction of reads that are serializable
	applyTwice func(op *history.Operation) bool
	loseWrite  func(op *history.Operation) bool
	spread     int64 // maximum time between an operation's effect and its start or end
	attempts   bool
}

func newSimulator(seed uint64) *simulator {
	return &simulator{Rand: rand.New(rand.NewPCG(seed, 1)), now: 1000, effectTime: map[uint64]int64{}, lists: map[string][]string{},
		counters: map[string]int64{}, unknown: 0.1, dropped: 0.5, failed: 0.05, serial: 0.1, spread: 45, attempts: true}
}

func (w *simulator) chance(p float64) bool { return w.Float64() < p }

// begin advances the clock and returns a new operation that spans the current time.
func (w *simulator) begin(kind history.Kind, key string) history.Operation {
	w.now += 10
	w.next++
	return history.Operation{ID: w.next, Process: "p" + strconv.Itoa(w.IntN(5)), Kind: kind, Key: key,
		Outcome: history.Applied, Start: w.now - w.Int64N(w.spread), End: w.now + w.Int64N(w.spread)}
}

// write picks a random outcome for op and records op. If op takes effect, the apply function is
// called to compute its result.
func (w *simulator) write(op history.Operation, apply func() int64) {
	op.Client, op.Sequence = 1, op.ID
	executed := true
	switch {
	case w.chance(w.unknown):
		op.Outcome, op.End, executed = history.Unknown, 0, !w.chance(w.dropped)
		op.Start -= w.Int64N(10 * w.spread)
	case w.chance(w.failed):
		op.Outcome, executed = history.Failed, false
	}
	op.Start = max(op.Start, 1)
	if executed {
		w.effectTime[op.ID] = w.now
		w.index++
		op.Number = apply()
		if w.loseWrite != nil && w.loseWrite(&op) {
			w.undo(&op)
		}
		if w.applyTwice != nil && w.applyTwice(&op) {
			apply()
		}
	}
	if op.Outcome != history.Applied {
		op.Number = 0
		w.ops = append(w.ops, op)
		return
	}
	op.Index = w.index
	if w.attempts && w.chance(0.2) {
		w.retry(&op)
	}
	w.ops = append(w.ops, op)
}

// undo reverts the effect of op, which must be the latest write.
func (w *simulator) undo(op *history.Operation) {
	if op.Kind == history.Increment {
		w.counters[op.Key]--
		return
	}
	w.lists[op.Key] = w.lists[op.Key][:len(w.lists[op.Key])-1]
}

// retry gives op two attempts: the first gets no response, and the second gets the stored response.
func (w *simulator) retry(op *history.Operation) {
	op.Replayed = true
	op.Attempts = []history.Attempt{
		{Node: "n1", Outcome: history.Unknown, Start: op.Start},
		{Node: "n2", Outcome: history.Applied, Number: op.Number, Index: op.Index, Replayed: true, Start: op.Start, End: op.End},
	}
}

func (w *simulator) append(key string) {
	op := w.begin(history.Append, key)
	op.Argument = "v" + strconv.FormatUint(op.ID, 10)
	w.write(op, func() int64 {
		w.lists[key] = append(w.lists[key], op.Argument)
		return int64(len(w.lists[key]))
	})
}

func (w *simulator) list(key string) *history.Operation {
	op := w.begin(history.List, key)
	seen := w.lists[key]
	if w.chance(w.serial) && len(seen) > 0 {
		op.Consistency = "serializable"
		seen = seen[:w.IntN(len(seen))]
	}
	op.Answer, op.Absent, op.Index = strings.Join(seen, ","), len(seen) == 0, w.index
	return w.record(op)
}

func (w *simulator) increment(key string) {
	op := w.begin(history.Increment, key)
	w.write(op, func() int64 { w.counters[key]++; return w.counters[key] })
}

func (w *simulator) count(key string) *history.Operation {
	op := w.begin(history.Count, key)
	op.Number, op.Index = w.counters[key], w.index
	if w.chance(w.serial) && op.Number > 0 {
		op.Consistency = "serializable"
		op.Number = w.Int64N(op.Number)
	}
	return w.record(op)
}

// record adds a read to the history.
func (w *simulator) record(op history.Operation) *history.Operation {
	w.effectTime[op.ID] = w.now
	w.ops = append(w.ops, op)
	return &w.ops[len(w.ops)-1]
}

// finish advances the clock past the end of all operations, and then does a final read of each key.
func (w *simulator) finish(read func(key string) *history.Operation, keys ...string) {
	w.now += 3 * w.spread
	w.serial = 0
	for _, key := range keys {
		op := read(key)
		op.Start = op.End - 1
	}
}

// listRun generates a history of appends and list reads.
func listRun(w *simulator, operations, keys int) []history.Operation {
	return w.run(operations, keys, w.append, w.list)
}

// counterRun generates a history of increments and counter reads.
func counterRun(w *simulator, operations, keys int) []history.Operation {
	return w.run(operations, keys, w.increment, w.count)
}

func (w *simulator) run(operations, keys int, write func(string), read func(string) *history.Operation) []history.Operation {
	names := make([]string, keys)
	for i := range names {
		names[i] = "k" + strconv.Itoa(i)
	}
	for range operations {
		key := names[w.IntN(keys)]
		if w.chance(0.7) {
			write(key)
		} else {
			read(key)
		}
	}
	w.finish(read, names...)
	w.Shuffle(len(w.ops), func(i, j int) { w.ops[i], w.ops[j] = w.ops[j], w.ops[i] })
	return w.ops
}
