package shipping

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"filippo.io/age"

	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

// Config configures a Shipper.
type Config struct {
	Store      objectstore.Store
	Recipients []age.Recipient // none disables encryption
	// Retention is how long every point stays restorable.
	Retention time.Duration
	Home      *Home // optional
	// Node and Version identify this node in the bases that it writes.
	Node, Version string
	Now           func() time.Time // the local wall clock, which is not trusted
	Log           *slog.Logger
}

// Shipper keeps the continuous backup of one node. Create it with New.
type Shipper struct {
	config     Config
	recipients string   // the hash of config.Recipients
	members    *Members // set by Run
	throttle   logthrottle.Throttle
	// chainChanged tells the surveyor to list the whole chain.
	chainChanged chan struct{}
	commands     chan func(context.Context, *baseKeeper)

	mu    sync.Mutex
	known knowledge
}

// knowledge is what the goroutines of a Shipper share.
type knowledge struct {
	shipped      uint64
	lastUploaded uint64 // the last index of this node's last segment
	// unshippable is the last entry that left this node's log before it was shipped, if no later
	// entry remained.
	unshippable uint64
	// unshippedSince is when the oldest unshipped write was applied, or zero. Its age is measured
	// at lagAsOf, or now if that is zero.
	unshippedSince, lagAsOf time.Time
	// verified is true if a survey has found no other history, and none has appeared since.
	verified                   bool
	conflict                   *conflictError
	chain                      chain
	surveyed                   time.Time // when chain was observed
	writingBase                bool
	logErr, surveyErr, baseErr error
	uploaded, failures         uint64
	// baseAbsent is the local wall time of the last survey before chain.base appeared, or zero.
	baseAbsent time.Time
}

// New returns a Shipper. It does not contact the store.
func New(c Config) *Shipper {
	return &Shipper{config: c, recipients: hashRecipients(c.Recipients), chainChanged: make(chan struct{}, 1),
		commands: make(chan func(context.Context, *baseKeeper)), throttle: logthrottle.Throttle{MaxInterval: time.Hour}}
}

// Run ships the replica's log and takes bases until ctx is cancelled. It then ships what is left,
// for at most flushTimeout. The replica's stores must stay open until Run returns.
func (s *Shipper) Run(ctx context.Context, r *replica.Replica, members *Members) {
	s.members = members
	for !r.View().Initialized() { // until then, the cluster has no ID
		if !sleep(ctx, pollInterval) {
			return
		}
	}
	h := history.New(s.config.Store, r.View().ClusterID(), s.config.Recipients)
	surveyor := newSurveyor(s, r, h)
	var wg sync.WaitGroup
	wg.Go(func() { surveyor.run(ctx) })
	wg.Go(func() { newLogShipper(s, r, h).run(ctx) })
	wg.Go(func() { newBaseKeeper(s, r, h, surveyor).run(ctx) })
	wg.Wait()
}

// Status returns what the node knows. It does not wait for the store.
func (s *Shipper) Status() Status {
	k := s.knowledge()
	status := Status{Location: s.config.Store.String(), Retention: s.config.Retention, RecipientsHash: s.recipients,
		State: k.state(s.recipients), Encrypted: k.chain.hasBase() && !k.chain.plaintext, Oldest: k.chain.oldest,
		Contested: k.chain.contested && k.conflict == nil, Checked: time.Since(k.surveyed) <= maxSurveyAge, Copied: s.config.Home.copied(),
		Shipped: k.shipped, BaseIndex: k.chain.base.Index, BaseTime: k.chain.base.Time, WritingBase: k.writingBase,
		Err: cmp.Or(k.logErr, k.surveyErr, k.baseErr, k.chain.base.unread), UploadedBytes: k.uploaded, Failures: k.failures}
	if k.conflict != nil {
		status.Err = k.conflict
	}
	if !k.unshippedSince.IsZero() {
		status.Lag = max(0, cmp.Or(k.lagAsOf, time.Now()).Sub(k.unshippedSince))
	}
	return status
}

func (k *knowledge) state(recipients string) State {
	switch {
	case k.conflict != nil || k.chain.contested:
		return Conflict
	case k.chain.requiredBase == 0:
		return Starting
	case k.chain.broken():
		return Broken
	case time.Since(k.surveyed) > maxSurveyAge || k.chain.base.unread != nil:
		return Unknown
	case !k.chain.writtenFor(recipients):
		return Rekeying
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

// surveyEvery is shorter than surveyInterval if the retention calls for frequent bases.
func (s *Shipper) surveyEvery() time.Duration {
	return min(surveyInterval, max(time.Second, s.config.Retention/10))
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
