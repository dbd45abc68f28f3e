package replica

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

const (
	// A voter is behind if it has not applied an entry applyAllowance after learning that the entry is
	// committed. Learning that may take deliveryAllowance, because a distant node or a slow disk adds
	// a delay without building a backlog.
	applyAllowance    = 100 * time.Millisecond
	deliveryAllowance = time.Second
	// maxEntryWait ends the wait for one entry, whose digest the voter may have discarded.
	maxEntryWait = 5 * time.Second
	// A voter that has been silent for maxVoterSilence, beyond its heartbeat interval, is not responding.
	maxVoterSilence = time.Second
	// maxRecovery is needed because a voter that is slower than the load never catches up by itself.
	maxRecovery = time.Minute

	pacePollInterval = 20 * time.Millisecond
	// A voter's score rises by slowScoreRate for each second in which writes wait for it or it is far
	// behind, and falls by one each second. It is reported above slowScore, so a brief lag is not.
	slowScoreRate = 4
	slowScore     = 10 * time.Second
)

// pacer runs on the leader, and slows bulk writes while a voter is behind in applying the log. A
// commit needs only the voters' disks, so nothing else limits the backlog that the next leader must
// apply before it accepts a write.
type pacer struct {
	*Replica
	log logthrottle.Logger

	mu sync.Mutex
	// scores has an entry for each voter that is being followed: the time when its score reaches zero.
	scores map[raft.ServerID]time.Time
}

func newPacer(r *Replica) *pacer {
	return &pacer{Replica: r, log: logthrottle.Logger{Unthrottled: r.config.Log}, scores: map[raft.ServerID]time.Time{}}
}

// run follows each of the other voters until ctx is done.
func (p *pacer) run(ctx context.Context) {
	var followers sync.WaitGroup
	defer followers.Wait()
	defer p.laggards.interrupted.Clear()
	every(ctx, time.Second, func(ctx context.Context) {
		servers := p.Members().Servers
		p.mu.Lock()
		defer p.mu.Unlock()
		for _, s := range servers {
			if _, followed := p.scores[s.ID]; !followed && s.Suffrage == raft.Voter && s.ID != p.config.ID {
				p.scores[s.ID] = time.Time{}
				followers.Go(func() { (&pacedVoter{pacer: p, id: s.ID}).follow(ctx) })
			}
		}
	})
}

// SlowFollowers returns the voters that cannot keep up with this node, if it is the leader.
func (r *Replica) SlowFollowers() (ids []string) {
	r.pacer.mu.Lock()
	defer r.pacer.mu.Unlock()
	for id, zero := range r.pacer.scores {
		if time.Until(zero) > slowScore {
			ids = append(ids, string(id))
		}
	}
	slices.Sort(ids)
	return ids
}

// pacedVoter holds the state of the goroutine that follows one voter.
type pacedVoter struct {
	*pacer
	id          raft.ServerID
	behind      bool
	behindSince time.Time
	// scored is when the score was last updated, and delays was the queue's counter then.
	scored time.Time
	delays uint64
}

// follow waits for the voter to apply this node's newest entry, again and again.
func (v *pacedVoter) follow(ctx context.Context) {
	for index := v.View().Index(); v.isMember(); {
		view, err := v.machine.WaitApplied(ctx, index+1)
		if err != nil || ctx.Err() != nil {
			break
		}
		index = view.Index()
		v.await(ctx, index)
	}
	v.setBehind(false)
	v.mu.Lock()
	defer v.mu.Unlock()
	delete(v.scores, v.id)
}

func (v *pacedVoter) isMember() bool {
	_, ok := v.memberByID(string(v.id))
	return ok
}

// await paces writes from when an entry is overdue until the voter has applied it.
func (v *pacedVoter) await(ctx context.Context, index uint64) {
	began := time.Now()
	for v.config.Confirmed.Of(string(v.id)) < index && time.Since(began) < deliveryAllowance && ctx.Err() == nil {
		v.sleep(ctx, pacePollInterval)
	}
	for v.sleep(ctx, applyAllowance); time.Since(began) < maxEntryWait && ctx.Err() == nil; v.sleep(ctx, pacePollInterval) {
		if !v.responds() || (v.recovering() && time.Since(began) > deliveryAllowance) {
			v.setBehind(false)
			return
		}
		if v.hasApplied(ctx, index) {
			v.laggards.interrupted.Delete(v.id)
			v.setBehind(false)
			return
		}
		v.setBehind(!v.recovering())
	}
}

// recovering reports whether the voter has yet to catch up after a restart or a snapshot. Such a
// backlog says nothing about its speed.
func (v *pacedVoter) recovering() bool {
	at, interrupted := v.laggards.interrupted.Load(v.id)
	return interrupted && (at.(time.Time).IsZero() || time.Since(at.(time.Time)) < maxRecovery)
}

func (v *pacedVoter) responds() bool {
	at, _ := v.transport.LastAck(v.id)
	return time.Since(at) < maxVoterSilence+v.config.Tuning.HeartbeatTimeout/5
}

// hasApplied asks for the entry's digest, because that is cheap and every release supports it.
func (v *pacedVoter) hasApplied(ctx context.Context, index uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, maxVoterSilence)
	defer cancel()
	_, known := v.digestCheck.digestOf(ctx, raft.Server{ID: v.id}, index)
	return known
}

func (v *pacedVoter) setBehind(behind bool) {
	switch {
	case behind && !v.behind:
		v.proposer.queue.AddVotersBehind(1)
		v.behindSince = time.Now()
	case v.behind && !behind:
		v.proposer.queue.AddVotersBehind(-1)
	}
	v.behind = behind
}

// sleep waits, and then updates the voter's score.
func (v *pacedVoter) sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	now, delays := time.Now(), v.proposer.queue.Delays()
	harmful := v.behind && (delays != v.delays || now.Sub(v.behindSince) > maxEntryWait)
	if harmful && v.raiseScore(now.Sub(v.scored)) > slowScore {
		v.log.Warn("a follower cannot keep up with the log; check its CPU, disk and network", "follower", v.id)
	}
	v.scored, v.delays = now, delays
}

func (v *pacedVoter) raiseScore(waited time.Duration) time.Duration {
	v.mu.Lock()
	defer v.mu.Unlock()
	score := min(max(time.Until(v.scores[v.id]), 0)+slowScoreRate*min(waited, time.Second), 2*slowScore)
	v.scores[v.id] = time.Now().Add(score)
	return score
}
