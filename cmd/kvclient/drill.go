package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
)

var drillCommand = &command{
	name: "drill", summary: "Verify exactly-once writes by incrementing a counter under load.",
	details:  "Stop or kill nodes while it runs. Exits with 1 unless every increment counted exactly once.",
	examples: "kvclient drill\nkvclient drill --duration 60s --workers 64 --timeout 20s\n",
	prepare: func(fs *pflag.FlagSet) runner {
		var o drillOptions
		fs.StringVar(&o.key, "key", "", "key of the counter; a new random key by default")
		fs.Uint64Var(&o.ops, "ops", 20000, "number of increments, unless --duration is given")
		fs.DurationVar(&o.duration, "duration", 0, "how long to run")
		fs.IntVar(&o.workers, "workers", 32, "number of concurrent increments, 1 to 10000; they share up to 4 clients")
		fs.DurationVar(&o.ttl, "ttl", 0, "TTL of the client registrations; 0 for the cluster default")
		fs.BoolVarP(&o.verbose, "verbose", "v", false, "show progress every second (always on in a terminal)")
		idleTimeout := idleTimeoutFlag(fs)
		return func(ctx context.Context, a *app, _ []string) error {
			o.idleTimeout = idleTimeout(a.timeout)
			return a.drill(ctx, o)
		}
	},
}

type drillOptions struct {
	key      string
	ops      uint64
	duration time.Duration
	workers  int
	ttl      time.Duration
	verbose  bool
	// idleTimeout is how long the cluster may be unresponsive.
	idleTimeout time.Duration
}

func (o *drillOptions) check() error {
	if err := checkLoad(o.workers, o.duration); err != nil {
		return err
	}
	switch {
	case o.duration == 0 && o.ops == 0:
		return usagef("--ops is 0, must be at least 1")
	case o.ttl < 0:
		return usagef("--ttl is %v, must not be negative", o.ttl)
	}
	if o.key == "" {
		o.key = "drill/" + rand.Text()
	}
	return nil
}

// drillResult is the JSON output of the drill command.
type drillResult struct {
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

func (r *drillResult) evaluate() {
	counted := r.Final - r.Initial
	r.Exact = r.Acknowledged <= counted && counted <= r.Acknowledged+r.Unknown && r.Unknown == 0
}

func (a *app) drill(ctx context.Context, o drillOptions) error {
	if err := o.check(); err != nil {
		return err
	}
	var options []client.Option
	if o.ttl > 0 {
		options = append(options, client.WithTTL(o.ttl))
	}
	clients, err := a.openClients(ctx, "drill", o.workers, options...)
	if err != nil {
		return err
	}
	d := &drill{options: o, clients: clients, terms: map[uint64]bool{}}
	r, err := d.run(ctx, a)
	d.close(err)
	if err != nil {
		return err
	}
	if err := a.json(r); err != nil {
		return err
	}
	if !r.Exact {
		return failure("drill", "NOT_EXACT", client.Applied, "%d acknowledged, %d unknown, but the counter went from %d to %d",
			r.Acknowledged, r.Unknown, r.Initial, r.Final)
	}
	return nil
}

// drill increments one counter from many goroutines and tracks the outcomes.
type drill struct {
	options drillOptions
	clients []*client.Client
	started atomic.Uint64

	mu                     sync.Mutex
	acknowledged, replayed int64
	unknown                []*client.UnknownError
	terms                  map[uint64]bool
	last                   time.Time // time of the last acknowledgement
	gap                    time.Duration
	failed                 error
	// watchdog is renewed with each acknowledgement.
	watchdog *watchdog
}

func (d *drill) run(ctx context.Context, a *app) (*drillResult, error) {
	first := newWatchdog(ctx, a.timeout)
	initial, err := d.read(first)
	first.end()
	if err != nil {
		return nil, err
	}
	begin := time.Now()
	d.last = begin
	if err := d.countWithTimeout(ctx, a); err != nil {
		return nil, err
	}
	seconds := time.Since(begin).Seconds()
	d.watchdog = newWatchdog(context.WithoutCancel(ctx), d.options.idleTimeout)
	defer d.watchdog.end()
	unknown := d.resolve(d.watchdog)
	if d.failed != nil {
		return nil, d.failed
	}
	final, err := d.read(d.watchdog)
	if err != nil {
		return nil, err
	}
	r := &drillResult{Key: d.options.key, Initial: initial, Acknowledged: d.acknowledged, Final: final, Replayed: d.replayed, Unknown: unknown,
		LeaderChanges: max(0, len(d.terms)-1), Seconds: seconds, LongestGapMs: d.gap.Milliseconds()}
	r.evaluate()
	return r, nil
}

// countWithTimeout runs count, and fails if the cluster stops responding.
func (d *drill) countWithTimeout(ctx context.Context, a *app) error {
	d.watchdog = newWatchdog(ctx, d.options.idleTimeout)
	d.count(d.watchdog, a)
	d.watchdog.end()
	if !d.watchdog.expired() {
		return nil
	}
	o := client.NotApplied
	if len(d.unknown) > 0 {
		o = client.Unknown
	}
	return failure("drill", client.CodeUnavailable, o, "no increment was acknowledged for %v (%d acknowledged earlier, %d unknown)",
		d.options.idleTimeout, d.acknowledged, len(d.unknown))
}

// read returns the counter's value, or 0 if the key does not exist.
func (d *drill) read(ctx context.Context) (int64, error) {
	got, err := d.clients[0].Get(ctx, d.options.key)
	if errors.Is(err, client.ErrNotFound) {
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	n, err := strconv.ParseInt(string(got.Value), 10, 64)
	if err != nil {
		return 0, failure("drill", "NOT_A_NUMBER", client.NotApplied, "the value of %s is not an integer", quoted(d.options.key))
	}
	return n, nil
}

// count runs the workers until --ops or --duration is reached, or ctx is cancelled.
func (d *drill) count(ctx context.Context, a *app) {
	until := ctx
	if d.options.duration > 0 {
		var cancel context.CancelFunc
		until, cancel = context.WithTimeout(ctx, d.options.duration)
		defer cancel()
	}
	if d.options.verbose || isTerminal(a.stderr) {
		defer progress(a.stderr, d.progress)()
	}
	var workers sync.WaitGroup
	for i := range d.options.workers {
		workers.Go(func() { d.work(ctx, until, d.clients[i%len(d.clients)]) })
	}
	workers.Wait()
	d.acknowledge(nil) // include the gap since the last acknowledgement
}

// work sends increments until the until context is done. An in-flight increment is abandoned only
// when ctx is done.
func (d *drill) work(ctx, until context.Context, c *client.Client) {
	for until.Err() == nil && (d.options.duration > 0 || d.started.Add(1) <= d.options.ops) {
		r, err := c.Increment(ctx, d.options.key, 1)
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

// acknowledge counts an increment that was applied. If m is nil, it only updates the longest gap.
func (d *drill) acknowledge(m *client.Meta) {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	d.gap = max(d.gap, now.Sub(d.last))
	if m == nil {
		return
	}
	d.last = now
	d.watchdog.renew()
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

func (d *drill) progress(time.Duration) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return fmt.Sprintf("%d acknowledged, %d replayed, %d leader changes", d.acknowledged, d.replayed, max(0, len(d.terms)-1))
}

// close closes the clients. After a failure it does not wait, because the cluster may be
// unresponsive.
func (d *drill) close(failure error) {
	limit := 5 * time.Second
	if failure != nil {
		limit = 0
	}
	closeAll(d.clients, limit)
}
