package payment

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Round is the number of payments that one call to Strike interrupts: one for each combination of
// payment method and step.
var Round = len(ways) * len(steps)

var steps = []string{begin, effect, complete, abandon, ack}

// Victims specifies which processes are killed in a round.
type Victims string

// The possible values of Victims.
const (
	Consumers Victims = "consumer"
	Leader    Victims = "leader"
	Both      Victims = "consumer and leader"
)

// AllVictims lists all values of Victims.
var AllVictims = []Victims{Consumers, Leader, Both}

// at returns the history note that records that v was killed at the given step.
func (v Victims) at(step string) string { return string(v) + " killed at " + step }

// Strikes returns the history notes for all combinations of victims and steps.
func Strikes() (all []string) {
	for _, v := range AllVictims {
		for _, step := range steps {
			all = append(all, v.at(step))
		}
	}
	return all
}

// strike is a barrier that pauses each payment at its assigned step, so that all payments are
// interrupted at once.
type strike struct {
	victims Victims
	ready   sync.WaitGroup // done once all payments have reached their steps
	now     chan struct{}
}

// Strike starts one payment for each combination of method and step. Once every consumer is waiting
// at its step, Strike calls the hit callback. The callback must call the release function, which
// resumes the consumers and kills them if they are victims. If the leader is a victim, the callback
// must also kill the leader. Strike returns once all payments are acknowledged.
func (q *Queue) Strike(ctx context.Context, v Victims, hit func(release func()) error) error {
	x := &strike{victims: v, now: make(chan struct{})}
	var group errgroup.Group
	first := rand.IntN(2)
	for i, way := range ways {
		// Some consumers are killed before the step, and others during it.
		killDelay := time.Duration((first+i)%2) * rand.N(maxKillDelay)
		for _, step := range steps {
			x.ready.Add(1)
			m := q.newPayment(way)
			m.Closed = step == abandon
			group.Go(func() error { return q.settleWithStrike(ctx, m, x, step, killDelay) })
		}
	}
	q.startRaces(ctx)
	x.ready.Wait()
	release := sync.OnceFunc(func() { close(x.now) })
	err := hit(release)
	release()
	if settleErr := group.Wait(); err == nil {
		err = settleErr
	}
	return err
}

// settleWithStrike delivers a payment until it is acknowledged. The first time that the payment
// reaches step strikeAt, it waits for the strike. If the consumer is a victim, it is killed once
// killDelay has elapsed after the strike.
func (q *Queue) settleWithStrike(ctx context.Context, m message, x *strike, strikeAt string, killDelay time.Duration) error {
	ready := sync.OnceFunc(x.ready.Done)
	defer ready()
	first := true
	return q.settle(ctx, m, func(w *worker, step string) {
		if step != strikeAt || !first {
			return
		}
		first = false
		ready()
		<-x.now
		if x.victims == Leader { // The fault confirms that the leader was killed, so only a note is needed here.
			q.recorder.Event(history.Event{Type: history.Note, Text: x.victims.at(step)})
			return
		}
		w.killAfter(killDelay, x.victims.at(step))
	})
}
