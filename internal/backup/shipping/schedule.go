package shipping

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/sys/backoff"
)

const (
	// maxBaseAge is the age at which a base is replaced, unless the retention is shorter.
	maxBaseAge = 24 * time.Hour
	// maxReplay is how long replaying the log may take before a new base is worth its cost.
	maxReplay = 30 * time.Minute
	// restoreRate estimates how many bytes of a base are restored per second.
	restoreRate = 10 << 20
	// turnDelay is how long each node leaves an urgent base to the node before it.
	turnDelay = 2 * time.Second
	// pruneAttempts outlasts a brief outage of the store. Each attempt may read a whole base.
	pruneAttempts = 6
	// disputeDelay is how long a running cluster may take to dispute an object of its copy.
	disputeDelay = 2 * surveyInterval
)

var baseRetryDelay = backoff.New(2*time.Second, 30*time.Second)

// baseKeeper decides when this node takes a base. Each node decides from what it sees in the store,
// so a base does not depend on who leads. If two nodes start at once, both bases are valid.
type baseKeeper struct {
	*Shipper
	replica  *replica.Replica
	history  *history.History
	surveyor *surveyor
	markers  markers

	chain       chain
	baseSeen    time.Time     // when this node first saw chain.base
	appliedThen time.Duration // the replica's total apply time at that moment
	baseStored  time.Time     // when this node last completed a base
	dueSince    time.Time     // since when a base has been due with no node writing one, or zero
	// failure is why this node's last base or pruning failed. A newer base makes it irrelevant.
	failure    error
	prunesLeft int
	pruneAt    time.Time // when to reconsider a pruning that was postponed
	// startIndex is the cluster's index at the time started, so a copy's later entries are its own.
	// A survey after undisputedAt shows whether they are disputed.
	startIndex            uint64
	started, undisputedAt time.Time
	// rekeyPause doubles with each base for new keys, in case writers with different keys do not know
	// that they share a store.
	rekeyPause time.Duration
}

func newBaseKeeper(s *Shipper, r *replica.Replica, h *history.History, surveyor *surveyor) *baseKeeper {
	return &baseKeeper{Shipper: s, replica: r, history: h, surveyor: surveyor, prunesLeft: pruneAttempts,
		markers: markers{store: s.config.Store, prefix: h.Prefix() + "running/", node: s.config.Node}}
}

func (b *baseKeeper) run(ctx context.Context) {
	for failures := 0; ; {
		began := time.Now()
		pause, err := pollInterval, b.step(ctx)
		if ctx.Err() != nil {
			return
		}
		b.update(func(k *knowledge) { k.baseErr = b.failure })
		if b.failure == nil {
			failures = 0
		} else if err != nil {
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
	case command := <-b.commands:
		command(ctx, b)
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// step takes a base if one is due and it is this node's turn.
func (b *baseKeeper) step(ctx context.Context) error {
	b.reviewHome()
	// The markers are listed first. A base whose marker is gone then appears in the survey.
	turn := b.hasTurn(ctx)
	if turn {
		b.members.poll(ctx)
		if turn = b.surveyor.survey(ctx, false) == nil; !turn {
			sleep(ctx, turnDelay)
		}
	}
	if !b.adoptSurvey() {
		b.dueSince = time.Time{}
		return nil
	}
	// Pruning comes first, because a full store has no space for a base. Its error is in b.failure.
	pruneErr, reason := b.pruneIfOwed(ctx), b.due()
	if reason == "" {
		b.dueSince = time.Time{}
		return pruneErr
	}
	if !turn {
		b.dueSince = cmp.Or(b.dueSince, time.Now())
		return nil
	}
	b.dueSince = time.Time{}
	if err := b.takeBase(ctx, reason, false); errors.Is(err, errCannotRead) {
		sleep(ctx, turnDelay)
		return nil
	} else if err != nil {
		b.failure = fmt.Errorf("write a base: %w", err)
		return b.failure
	}
	if reason == otherKeys {
		b.rekeyPause = min(maxBaseAge, max(b.surveyEvery(), 2*b.rekeyPause))
	}
	_ = b.surveyor.survey(ctx, false) // the surveyor reports its errors
	return nil
}

// adoptSurvey reports whether the last survey succeeded and found only this cluster's history.
func (b *baseKeeper) adoptSurvey() bool {
	k := b.knowledge()
	if k.chain.base.Name != b.chain.base.Name {
		b.baseSeen, b.appliedThen, b.failure = time.Now(), b.replica.ApplyTime(), nil
	}
	b.chain = k.chain
	return k.verified && k.surveyErr == nil && time.Since(k.surveyed) <= maxSurveyAge
}

// pruneIfOwed prunes unless that has succeeded, or failed too often, since this node started or
// last took a base.
func (b *baseKeeper) pruneIfOwed(ctx context.Context) error {
	if b.prunesLeft == 0 || b.mayBeACopy(ctx) || !b.chain.hasBase() || time.Now().Before(b.pruneAt) {
		return nil
	}
	b.pruneAt = time.Now().Add(turnDelay)
	retention, unknown := longestRetention(b.config.Retention, b.members.poll(ctx))
	if unknown != "" {
		if ok, _ := b.throttle.Allow("retention", time.Now()); ok {
			b.config.Log.Info("expired backups stay until every member has reported its --backup-retention", "member", unknown)
		}
		return nil
	}
	b.prunesLeft--
	if b.failure = b.prune(ctx, retention); b.failure == nil {
		b.prunesLeft = 0
	}
	return b.failure
}

// mayBeACopy reports whether the original of this cluster, if there is one, has disputed its objects
// or has not had the time to. A copy with a shorter retention would delete the original's history.
// A stopped original disputes nothing, so a data directory that was copied is evidence too.
func (b *baseKeeper) mayBeACopy(ctx context.Context) bool {
	if b.startIndex == 0 {
		b.startIndex, _ = newJudge(b.replica).catchUp(ctx) // the next step tries again
		b.started = time.Now()
	}
	k := b.knowledge()
	// An idle cluster may never log another entry, and must still prune.
	stored := (b.startIndex > 0 && k.chain.log.reach > b.startIndex) || time.Since(b.started) > 2*quietDelay
	switch {
	case !b.undisputedAt.IsZero():
	case b.chain.requiredBase == 0: // there is no history to lose
		b.undisputedAt = k.surveyed
	case stored, k.logErr != nil, k.baseErr != nil: // a full store accepts nothing until it is pruned
		b.undisputedAt = time.Now().Add(disputeDelay)
	}
	return b.undisputedAt.IsZero() || k.surveyed.Before(b.undisputedAt) || k.chain.contested || b.config.Home.copied()
}

const otherKeys = "the recipients have changed"

// due returns why a base is needed, or "" if none is.
func (b *baseKeeper) due() string {
	base := b.chain.base
	// The base must be old by its writer's clock, the store's and this node's, so that one wrong
	// clock cannot cause extra bases. The monotonic clock keeps it from preventing them.
	now := b.config.Now()
	age := max(time.Since(b.baseSeen), min(now.Sub(base.Time), now.Sub(base.Stored), now.Sub(b.knowledge().baseAbsent)))
	switch {
	case !b.chain.hasBase():
		return "the store has no base"
	case b.chain.broken():
		return "the log has a gap, or a base is damaged"
	case !b.chain.writtenFor(b.recipients) && base.unread == nil && time.Since(b.baseStored) >= b.rekeyPause &&
		b.keysAgree(b.members.last()):
		return otherKeys
	case age >= b.baseEvery():
		return "the newest base is old"
	case b.replica.ApplyTime()-b.appliedThen > max(maxReplay, restoreTime(base)):
		return "replaying the log would take long"
	}
	return ""
}

func restoreTime(base storedBase) time.Duration {
	return time.Duration((base.Size+base.manifest.PartBytes())/restoreRate) * time.Second
}

func (b *baseKeeper) baseEvery() time.Duration {
	retention, _ := longestRetention(b.config.Retention, b.members.last())
	return min(maxBaseAge, retention)
}

// turnLength is how long a node leaves a base to the node before it. Unless the base is urgent,
// that node gets the time to notice that it is due.
func (b *baseKeeper) turnLength() time.Duration {
	if !b.chain.complete() || !b.chain.writtenFor(b.recipients) {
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
func (b *baseKeeper) hasTurn(ctx context.Context) bool {
	if b.dueSince.IsZero() || time.Since(b.dueSince) < b.turnAfter() {
		return false
	}
	busy := b.markers.othersWriting(ctx)
	if busy {
		sleep(ctx, turnDelay)
		b.dueSince = time.Time{}
	}
	return !busy
}
