package shipping

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/backoff"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/replica"
)

const (
	// maxBaseAge is the age at which a base is replaced, unless the retention is shorter.
	maxBaseAge = 24 * time.Hour
	// maxReplay is how long replaying the log may take before a new base is worth its cost.
	maxReplay = 30 * time.Minute
	// restoreRate estimates how many bytes of a base are restored per second.
	restoreRate = 10 << 20
	// surveyInterval is how often a node lists what is new in the store. It lists the whole chain
	// every fullSurveyInterval, to notice deleted segments.
	surveyInterval     = time.Minute
	fullSurveyInterval = time.Hour
	// turnDelay is how long each node leaves an urgent base to the node before it.
	turnDelay = 2 * time.Second
	// pruneAttempts outlasts a brief outage of the store. Each attempt may read a whole base.
	pruneAttempts = 6
)

var baseRetryDelay = backoff.New(2*time.Second, 30*time.Second)

// baseKeeper decides when this node takes a base. Each node decides from what it sees in the store,
// so a base does not depend on who leads. If two nodes start at once, both bases are valid.
type baseKeeper struct {
	*Shipper
	replica *replica.Replica
	history *history.History
	markers markers

	chain       chain
	fullSurvey  time.Time     // when the whole chain was last listed
	baseSeen    time.Time     // when this node first saw chain.base
	appliedThen time.Duration // the replica's total apply time at that moment
	baseStored  time.Time     // when this node last completed a base
	dueSince    time.Time     // since when a base has been due with no node writing one, or zero
	// failure is why this node's last base or pruning failed. A newer base makes it irrelevant.
	failure    error
	prunesLeft int
}

func newBaseKeeper(s *Shipper, r *replica.Replica, h *history.History) *baseKeeper {
	return &baseKeeper{Shipper: s, replica: r, history: h, prunesLeft: pruneAttempts,
		markers: markers{store: s.config.Store, prefix: h.Prefix() + "running/", node: s.config.Node}}
}

func (b *baseKeeper) run(ctx context.Context) {
	for failures := 0; ; {
		began := time.Now()
		pause, err := b.step(ctx)
		if ctx.Err() != nil {
			return
		}
		b.update(func(k *knowledge) { k.baseErr = cmp.Or(err, b.failure) })
		if err == nil {
			failures = 0
		} else {
			b.failed("cannot maintain the bases of the continuous backup; will retry", err)
			// The pause gives another node its turn, and limits the work that long attempts waste.
			pause = max(baseRetryDelay.Delay(failures), time.Since(began)/2)
			failures++
		}
		if !b.pause(ctx, pause) {
			return
		}
	}
}

func (b *baseKeeper) pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-b.chainChanged:
		b.fullSurvey = time.Time{}
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// step surveys the store and takes a base if one is due and it is this node's turn. It returns the
// time until the next step.
func (b *baseKeeper) step(ctx context.Context) (time.Duration, error) {
	// The markers are listed first. A base whose marker is gone then appears in the survey.
	turn, err := b.hasTurn(ctx)
	if err == nil {
		err = b.survey(ctx)
	}
	if err != nil {
		return 0, err
	}
	// Pruning comes first, because a full store has no space for a base. Its error is in b.failure.
	pruneErr, reason := b.pruneIfOwed(ctx), b.due()
	if reason == "" {
		b.dueSince = time.Time{}
		return b.surveyEvery(), pruneErr
	}
	if !turn {
		b.dueSince = cmp.Or(b.dueSince, time.Now())
		return min(max(pollInterval, b.turnAfter()-time.Since(b.dueSince)), b.turnLength()), nil
	}
	b.dueSince = time.Time{}
	err = b.takeBase(ctx, reason)
	if errors.Is(err, errCannotRead) {
		return turnDelay, nil
	}
	if err != nil {
		b.failure = fmt.Errorf("write a base: %w", err)
		return 0, b.failure
	}
	b.prunesLeft, b.baseStored = pruneAttempts, time.Now()
	if err = b.survey(ctx); err == nil {
		err = b.pruneIfOwed(ctx)
	}
	return b.surveyEvery(), err
}

// pruneIfOwed prunes unless that has succeeded, or failed too often, since this node started or
// last took a base.
func (b *baseKeeper) pruneIfOwed(ctx context.Context) error {
	if b.prunesLeft == 0 || !b.chain.hasBase() || !b.knowledge().verified {
		return nil
	}
	b.prunesLeft--
	if b.failure = b.prune(ctx); b.failure == nil {
		b.prunesLeft = 0
	}
	return b.failure
}

func (b *baseKeeper) survey(ctx context.Context) error {
	from, full := b.chain, time.Since(b.fullSurvey) >= fullSurveyInterval
	if full {
		from = chain{}
	}
	found, err := from.survey(ctx, b.history)
	if err != nil {
		return err
	}
	if found.hasBase() {
		found.required = b.knowledge().unshippable
	}
	if found.base.Name != b.chain.base.Name {
		b.baseSeen, b.appliedThen, b.failure = time.Now(), b.replica.ApplyTime(), nil
		if found.base.Encrypted && len(b.config.Recipients) == 0 {
			b.config.Log.Warn("the newest base is encrypted, but this node uploads unencrypted data; set --backup-recipient",
				"location", b.config.Store.String())
		}
	}
	if found.broken() && !b.chain.broken() {
		b.config.Log.Error("ALARM: the continuous backup has a gap; later writes cannot be restored until a new base completes",
			"location", b.config.Store.String(), "last_restorable_index", found.log.reach)
	}
	if b.chain = found; full {
		b.fullSurvey = time.Now()
	}
	b.update(func(k *knowledge) { k.chain = found })
	return nil
}

// due returns why a base is needed, or "" if none is.
func (b *baseKeeper) due() string {
	base := b.chain.base
	// The age on the wall clock needs two witnesses, so that one wrong clock cannot cause a stream
	// of bases. The monotonic clock keeps it from preventing them.
	now := b.config.Now()
	age := max(time.Since(b.baseSeen), min(now.Sub(base.Time), now.Sub(base.Stored)))
	switch {
	case !b.chain.hasBase():
		return "the store has no base"
	case b.chain.broken():
		return "the log has a gap"
	case age >= b.baseEvery():
		return "the newest base is old"
	case b.replica.ApplyTime()-b.appliedThen > max(maxReplay, restoreTime(base)):
		return "replaying the log would take long"
	}
	return ""
}

func restoreTime(base history.Base) time.Duration {
	return time.Duration(base.Size/restoreRate) * time.Second
}

func (b *baseKeeper) baseEvery() time.Duration { return min(maxBaseAge, b.config.Retention) }

func (b *baseKeeper) surveyEvery() time.Duration {
	return min(surveyInterval, max(time.Second, b.baseEvery()/10))
}

// turnLength is how long a node leaves a base to the node before it. Unless the base is urgent,
// that node gets the time to notice that it is due.
func (b *baseKeeper) turnLength() time.Duration {
	if !b.chain.hasBase() || b.chain.broken() {
		return turnDelay
	}
	return max(turnDelay, 2*b.surveyEvery())
}

// turnAfter returns how long this node waits for the others. Voting followers go first. The leader
// is busier, and a non-voter may be in another region.
func (b *baseKeeper) turnAfter() time.Duration {
	leader := raft.ServerID(b.replica.Leader().GetNodeId())
	reluctance := func(s raft.Server) int {
		switch {
		case s.Suffrage != raft.Voter:
			return 2
		case s.ID == leader:
			return 1
		}
		return 0
	}
	members := slices.SortedFunc(slices.Values(b.replica.Members().Servers), func(x, y raft.Server) int {
		return cmp.Or(reluctance(x)-reluctance(y), cmp.Compare(x.ID, y.ID))
	})
	rank := slices.IndexFunc(members, func(s raft.Server) bool { return string(s.ID) == b.config.Node })
	return time.Duration(max(rank, 0)) * b.turnLength()
}

// hasTurn reports whether this node has waited its turn and no other is writing a base.
func (b *baseKeeper) hasTurn(ctx context.Context) (bool, error) {
	if b.dueSince.IsZero() || time.Since(b.dueSince) < b.turnAfter() {
		return false, nil
	}
	busy, err := b.markers.othersWriting(ctx)
	if busy {
		sleep(ctx, turnDelay)
		b.dueSince = time.Time{}
	}
	return err == nil && !busy, err
}
