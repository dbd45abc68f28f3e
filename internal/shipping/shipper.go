package shipping

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"filippo.io/age"

	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/logthrottle"
	"github.com/kvonce/kvonce/internal/objectstore"
	"github.com/kvonce/kvonce/internal/replica"
)

// Config configures a Shipper.
type Config struct {
	Store      objectstore.Store
	Recipients []age.Recipient // none disables encryption
	// Retention is how long every point stays restorable.
	Retention time.Duration
	// Node and Version identify this node in the bases that it writes.
	Node, Version string
	Now           func() time.Time // the local wall clock, which is not trusted
	Log           *slog.Logger
}

// Shipper keeps the continuous backup of one node. Create it with New.
type Shipper struct {
	config   Config
	throttle logthrottle.Throttle
	// chainChanged tells the goroutine that takes bases to survey the store again.
	chainChanged chan struct{}

	mu    sync.Mutex
	known knowledge
}

// knowledge is what the goroutines of a Shipper share.
type knowledge struct {
	shipped uint64
	// unshippable is the last entry that left this node's log before it was shipped, if no later
	// entry remained.
	unshippable uint64
	// unshippedSince is when the oldest unshipped write was applied, or zero. Its age is measured
	// at lagAsOf, or now if that is zero.
	unshippedSince, lagAsOf time.Time
	// verified is true if the store's history is known to be this cluster's.
	verified, conflict bool
	chain              chain
	writingBase        bool
	logErr, baseErr    error
	uploaded, failures uint64
}

// New returns a Shipper. It does not contact the store.
func New(c Config) *Shipper {
	return &Shipper{config: c, chainChanged: make(chan struct{}, 1), throttle: logthrottle.Throttle{MaxInterval: time.Hour}}
}

// Run ships the replica's log and takes bases until ctx is cancelled. It then ships what is left,
// for at most flushTimeout. The replica's stores must stay open until Run returns.
func (s *Shipper) Run(ctx context.Context, r *replica.Replica) {
	for !r.View().Born() { // until then, the cluster has no ID
		if !sleep(ctx, pollInterval) {
			return
		}
	}
	h := history.New(s.config.Store, r.View().Incarnation(), s.config.Recipients)
	var wg sync.WaitGroup
	wg.Go(func() { newLogShipper(s, r, h).run(ctx) })
	wg.Go(func() { newBaseKeeper(s, r, h).run(ctx) })
	wg.Wait()
}

// Status returns what the node knows. It does not wait for the store.
func (s *Shipper) Status() Status {
	k := s.knowledge()
	status := Status{Location: s.config.Store.String(), Encrypted: len(s.config.Recipients) > 0, State: k.state(),
		Shipped: k.shipped, BaseIndex: k.chain.base.Index, BaseTime: k.chain.base.Time, WritingBase: k.writingBase,
		Err: cmp.Or(k.logErr, k.baseErr), UploadedBytes: k.uploaded, Failures: k.failures}
	if !k.unshippedSince.IsZero() {
		status.Lag = max(0, cmp.Or(k.lagAsOf, time.Now()).Sub(k.unshippedSince))
	}
	return status
}

func (k *knowledge) state() State {
	switch {
	case k.conflict:
		return Conflict
	case !k.chain.hasBase():
		return Starting
	case k.chain.broken():
		return Broken
	}
	return Current
}

func (s *Shipper) knowledge() knowledge {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.known
}

func (s *Shipper) update(change func(*knowledge)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.known)
}

// failed counts and logs a failed attempt.
func (s *Shipper) failed(message string, err error) {
	s.update(func(k *knowledge) { k.failures++ })
	if ok, suppressed := s.throttle.Allow(message, time.Now()); ok {
		s.config.Log.Warn(message, "location", s.config.Store.String(), "error", err, "suppressed", suppressed)
	}
}

// requestSurvey reports that the store's chain may have broken.
func (s *Shipper) requestSurvey() {
	select {
	case s.chainChanged <- struct{}{}:
	default:
	}
}

// sleep returns false if ctx is cancelled before the duration has passed.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
