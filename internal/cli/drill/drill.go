// Package drill implements the "kvclient drill" command. A drill increments a counter under load,
// and checks that every acknowledged increment was applied exactly once.
package drill

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/clientpool"
	"github.com/kvonce/kvonce/internal/cli/watchdog"
)

// ErrNotACounter means that the value of [Options.Key] is not an integer.
var ErrNotACounter = errors.New("the value of the counter's key is not an integer")

// Options describes a drill. The caller validates them.
type Options struct {
	Key     string
	Workers int
	// Ops is the number of increments. It is ignored if Duration is set.
	Ops      uint64
	Duration time.Duration
	// Timeout is how long the cluster may be unresponsive at the start. IdleTimeout is the
	// corresponding limit under load.
	Timeout, IdleTimeout time.Duration
}

// Counts is the progress of a drill.
type Counts struct {
	Acknowledged, Replayed int64
	LeaderChanges          int
}

// Progress is called when the increments start, and the function that it returns is called when
// they end. In between, the counts function returns the progress so far.
type Progress func(counts func() Counts) (stop func())

// Result is the result of a drill, and the JSON output of the command.
type Result struct {
	Key           string  `json:"key"`
	Initial       int64   `json:"initial"`
	Acknowledged  int64   `json:"acknowledged"`
	Final         int64   `json:"final"`
	Replayed      int64   `json:"replayed"`
	Unknown       int64   `json:"unknown"`
	LeaderChanges int     `json:"leader_changes"`
	Seconds       float64 `json:"seconds"`
	LongestGapMs  int64   `json:"longest_gap_ms"`
	Exact         bool    `json:"exact"`
}

func (r *Result) evaluate() {
	counted := r.Final - r.Initial
	r.Exact = r.Acknowledged <= counted && counted <= r.Acknowledged+r.Unknown && r.Unknown == 0
}

// Run runs a drill. Cancelling ctx ends the drill early, and the result then covers the increments
// that were already sent.
func Run(ctx context.Context, open clientpool.Opener, o Options, progress Progress) (*Result, error) {
	clients, err := clientpool.Open(ctx, open, o.Workers)
	if err != nil {
		return nil, err
	}
	d := &drill{options: o, progress: progress, clients: clients, terms: map[uint64]bool{}}
	r, err := d.run(ctx)
	d.close(err)
	return r, err
}

// drill increments one counter from many goroutines and tracks the outcomes.
type drill struct {
	options  Options
	progress Progress
	clients  clientpool.Pool
	started  atomic.Uint64

	mu                     sync.Mutex
	acknowledged, replayed int64
	unknown                []*client.UnknownError
	terms                  map[uint64]bool
	last                   time.Time // time of the last acknowledgement
	gap                    time.Duration
	failed                 error
	// watchdog is renewed with each acknowledgement.
	watchdog *watchdog.Watchdog
}

func (d *drill) run(ctx context.Context) (*Result, error) {
	first := watchdog.New(ctx, d.options.Timeout)
	initial, err := d.read(first)
	first.End()
	if err != nil {
		return nil, err
	}
	begin := time.Now()
	d.last = begin
	if err := d.countWithTimeout(ctx); err != nil {
		return nil, err
	}
	seconds := time.Since(begin).Seconds()
	d.watchdog = watchdog.New(context.WithoutCancel(ctx), d.options.IdleTimeout)
	defer d.watchdog.End()
	unknown := d.resolve(d.watchdog)
	if d.failed != nil {
		return nil, d.failed
	}
	final, err := d.read(d.watchdog)
	if err != nil {
		return nil, err
	}
	r := &Result{Key: d.options.Key, Initial: initial, Acknowledged: d.acknowledged, Final: final,
		Replayed: d.replayed, Unknown: unknown, LeaderChanges: d.counts().LeaderChanges,
		Seconds: seconds, LongestGapMs: d.gap.Milliseconds()}
	r.evaluate()
	return r, nil
}

// countWithTimeout runs the count method, and fails if the cluster stops responding.
func (d *drill) countWithTimeout(ctx context.Context) error {
	d.watchdog = watchdog.New(ctx, d.options.IdleTimeout)
	d.count(d.watchdog)
	d.watchdog.End()
	if !d.watchdog.Expired() {
		return nil
	}
	o := client.NotApplied
	if len(d.unknown) > 0 {
		o = client.Unknown
	}
	return &client.Error{Op: "drill", Code: client.CodeUnavailable, Outcome: o, Message: fmt.Sprintf(
		"no increment was acknowledged for %v (%d acknowledged earlier, %d unknown)",
		d.options.IdleTimeout, d.acknowledged, len(d.unknown))}
}

// read returns the counter's value, or 0 if the key does not exist.
func (d *drill) read(ctx context.Context) (int64, error) {
	got, err := d.clients[0].Get(ctx, d.options.Key)
	if errors.Is(err, client.ErrNotFound) {
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	n, err := strconv.ParseInt(string(got.Value), 10, 64)
	if err != nil {
		return 0, ErrNotACounter
	}
	return n, nil
}

// count runs the workers until the limit in the options is reached, or ctx is cancelled.
func (d *drill) count(ctx context.Context) {
	until := ctx
	if d.options.Duration > 0 {
		var cancel context.CancelFunc
		until, cancel = context.WithTimeout(ctx, d.options.Duration)
		defer cancel()
	}
	defer d.progress(d.counts)()
	var workers sync.WaitGroup
	for i := range d.options.Workers {
		workers.Go(func() { d.work(ctx, until, d.clients.For(i)) })
	}
	workers.Wait()
	d.acknowledge(nil) // include the gap since the last acknowledgement
}

// work sends increments until the "until" context is done. An in-flight increment is abandoned only
// when ctx is done.
func (d *drill) work(ctx, until context.Context, c *client.Client) {
	for until.Err() == nil && (d.options.Duration > 0 || d.started.Add(1) <= d.options.Ops) {
		r, err := c.Increment(ctx, d.options.Key, 1)
		if !d.record(&r, err) {
			return
		}
	}
}

// record counts the outcome of one increment. It returns false after an error that retrying cannot
// fix.
func (d *drill) record(r *client.IncrementResult, err error) bool {
	var unknown *client.UnknownError
	switch {
	case err == nil:
		d.acknowledge(&r.Meta)
		return true
	case errors.As(err, &unknown):
		d.mu.Lock()
		defer d.mu.Unlock()
		d.unknown = append(d.unknown, unknown)
		return true
	case client.OutcomeOf(err) == client.Applied:
		d.acknowledge(&client.Meta{})
		return true
	case errors.Is(err, client.ErrNotANumber), errors.Is(err, client.ErrOverflow), errors.Is(err, client.ErrInvalid),
		errors.Is(err, client.ErrClientsFull), errors.Is(err, client.ErrKeySpaceFull), errors.Is(err, client.ErrNotAllowed):
		d.mu.Lock()
		defer d.mu.Unlock()
		d.failed = err
		return false
	}
	return true
}

// acknowledge counts an increment that was applied. If m is nil, it only updates the longest gap
// between acknowledgements.
func (d *drill) acknowledge(m *client.Meta) {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	d.gap = max(d.gap, now.Sub(d.last))
	if m == nil {
		return
	}
	d.last = now
	d.watchdog.Renew()
	d.acknowledged++
	if m.Replayed {
		d.replayed++
	}
	if m.Term != 0 {
		d.terms[m.Term] = true
	}
}

// resolve waits for the outcomes of abandoned increments and returns how many remain unknown.
func (d *drill) resolve(ctx context.Context) (left int64) {
	for _, u := range d.unknown {
		r, err := u.Wait(ctx)
		switch client.OutcomeOf(err) {
		case client.Applied:
			d.acknowledge(&r.Meta)
		case client.Unknown:
			left++
		}
	}
	return left
}

func (d *drill) counts() Counts {
	d.mu.Lock()
	defer d.mu.Unlock()
	return Counts{Acknowledged: d.acknowledged, Replayed: d.replayed, LeaderChanges: max(0, len(d.terms)-1)}
}

// close closes the clients. After a failure it does not wait, because the cluster may be
// unresponsive.
func (d *drill) close(failure error) {
	limit := 5 * time.Second
	if failure != nil {
		limit = 0
	}
	d.clients.Close(limit)
}
