package consume_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
)

// suspectScript is a store in which the keys that start with "suspect" have lost attempts.
type suspectScript struct {
	lost uint64
	work func(ctx context.Context, key string) error

	mu      sync.Mutex
	running int
	alone   map[string]bool // for each suspect whose handler has started
}

func (x *suspectScript) newTask(m Message, s Supervisor) Task {
	return func(ctx context.Context) Attempt {
		suspect := strings.HasPrefix(m.Key, "suspect")
		if suspect && s.Admit(History{Lost: x.lost}) != nil {
			return Attempt{Action: ActionWait, Delay: time.Hour}
		}
		x.mu.Lock()
		x.running++
		if suspect {
			x.alone[m.Key] = s.Alone() && x.running == 1
		}
		x.mu.Unlock()
		err := x.work(ctx, m.Key)
		x.mu.Lock()
		defer x.mu.Unlock()
		if x.running--; s.Alone() && x.running > 0 {
			x.alone[m.Key] = false
		}
		if err != nil {
			return Attempt{Action: ActionWait, Err: err}
		}
		return Attempt{Action: ActionAck, Applied: true}
	}
}

func (x *suspectScript) started() map[string]bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return maps.Clone(x.alone)
}

func takeByPrefix(durations map[string]time.Duration) func(context.Context, string) error {
	return func(ctx context.Context, key string) error {
		return sourcetest.Work(ctx, durations[strings.TrimRight(key, "0123456789")])
	}
}

func TestSuspectsTakeTurnsWithABacklog(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		x := &suspectScript{lost: 1, alone: map[string]bool{},
			work: takeByPrefix(map[string]time.Duration{"suspect": 10 * time.Second, "m": time.Second})}
		f.Publish("suspect", 10, Envelope{})
		f.Publish("m", 5000, Envelope{})
		f.startWith(x.newTask)
		f.advance(111 * time.Second)
		require.Len(t, x.started(), 10)
		require.NotContains(t, fmt.Sprint(x.started()), "false")
		require.Greater(t, len(f.Keys("ack")), 500)
	})
}

func TestHungHandlerDelaysSuspectsForABoundedTime(t *testing.T) {
	for lost, patience := range map[uint64]time.Duration{1: time.Minute, 3: 4 * time.Minute} {
		withRunFixture(t, func(t *testing.T, f *runFixture) {
			x := &suspectScript{lost: lost, alone: map[string]bool{},
				work: takeByPrefix(map[string]time.Duration{"hung": time.Hour, "suspect": time.Second})}
			f.Publish("hung", 1, Envelope{})
			f.startWith(x.newTask)
			f.Publish("suspect", 10, Envelope{})
			f.advance(patience - time.Second)
			require.Empty(t, x.started())
			f.advance(12 * time.Second)
			require.Len(t, f.Keys("ack"), 10)
			require.NotContains(t, fmt.Sprint(x.started()), "true", "a crash must not count against these messages")
		})
	}
}

func TestOneSuspectRunsAtATimeAcrossConsumers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := &suspectScript{lost: 1, alone: map[string]bool{},
			work: takeByPrefix(map[string]time.Duration{"suspect-a": time.Second, "suspect-b": time.Second})}
		MoveSuspectTurnIntoBubble(t)
		var fixtures []*runFixture
		for _, prefix := range []string{"suspect-a", "suspect-b"} {
			f := newRunFixture(t)
			f.Publish(prefix, 3, Envelope{})
			f.startWith(x.newTask)
			fixtures = append(fixtures, f)
		}
		time.Sleep(7 * time.Second)
		require.False(t, slices.ContainsFunc(fixtures, func(f *runFixture) bool { return f.stop() != nil || !f.Empty() }))
		require.NotContains(t, fmt.Sprint(x.started()), "false")
	})
}

func TestSuspectThatIsTakenBackWhileItWaitsForAnotherConsumerLeavesItsTurn(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		MoveSuspectTurnIntoBubble(t)
		x := &suspectScript{lost: 1, alone: map[string]bool{},
			work: takeByPrefix(map[string]time.Duration{"suspect-slow": time.Minute})}
		other := newRunFixture(t)
		other.Publish("suspect-slow", 1, Envelope{})
		other.startWith(x.newTask)
		defer func() { require.NoError(t, other.stop()) }()

		f.Publish("suspect", 1, Envelope{})
		f.startWith(x.newTask)
		f.Rebalance()
		f.advance(time.Second)
		require.Len(t, f.Keys("release"), 1)
		require.Empty(t, f.Keys("ack"))
		f.advance(time.Minute)
		require.True(t, f.Empty())
	})
}

func TestShutdownReleasesWaitingSuspects(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		x := &suspectScript{lost: 1, alone: map[string]bool{}, work: takeByPrefix(map[string]time.Duration{"suspect": time.Hour})}
		f.Publish("suspect", 5, Envelope{})
		f.startWith(x.newTask)
		require.NoError(t, f.stop())
		require.Len(t, x.started(), 1)
		require.Len(t, f.Keys("release"), 5)
	})
}

func TestHungSuspectDelaysOtherMessagesForABoundedTime(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		x := &suspectScript{lost: 1, alone: map[string]bool{}, work: takeByPrefix(map[string]time.Duration{"suspect": time.Hour})}
		f.Publish("suspect", 1, Envelope{})
		f.startWith(x.newTask)
		f.Publish("m", 10, Envelope{})
		f.advance(5*time.Minute - time.Second)
		require.Empty(t, f.Keys("ack"))
		f.advance(time.Second)
		require.Len(t, f.Keys("ack"), 10)
		f.advance(time.Hour)
		require.True(t, f.Empty())
	})
}
