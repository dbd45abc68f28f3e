package relays

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// healthyFor is how long after a confirmation a topic may take every slot.
const healthyFor = time.Second

// A limit for each topic is not enough, because the limits of many topics add up to all slots.
// The topics take turns, because each one that came after the shared limit would still get a slot.
func TestManySilentTopicsLeaveRoomForAnother(t *testing.T) {
	onEach(t, func(f *fixture) {
		const topics = 30
		inTurn := func(prefix string, each int) (events []event) {
			for i := range each * topics {
				events = append(events, event{key: fmt.Sprint(prefix, i), topic: fmt.Sprint("topic ", i%topics)})
			}
			return events
		}
		hanging := f.startAndGoIdle(inTurn("confirmed ", 5))
		f.add(inTurn("hanging ", 15)...)
		f.requireFlow(hanging, topics)
	})
}

// The first attempts of a failing topic are not paced, and its next failures may not be as quick.
func TestBurstForADeadTopicLeavesRoomForAnother(t *testing.T) {
	onEach(t, func(f *fixture) {
		hanging := f.startAndGoIdle(independent("dead", "confirmed ", 150))
		f.add(event{key: "refused", topic: "dead"})
		f.awaitRows(1, "failures > 0")
		f.add(independent("dead", "hanging ", 1000)...) // Each kind of events fills more than two pages.
		f.requireFlow(hanging, 1)
	})
}

// startAndGoIdle starts a relay, and returns once it has published the events and their topics no
// longer count as healthy. An event's key decides its result. The counter has the attempts that hang,
// each of which keeps its slot until the test ends.
func (f *fixture) startAndGoIdle(events []event) *atomic.Int64 {
	var hanging atomic.Int64
	f.add(events...)
	f.Concurrency = 100
	f.start(func(ctx context.Context, a attempt) error {
		if a.Key == "refused" {
			return errRefused
		} else if strings.HasPrefix(a.Key, "hanging") {
			hanging.Add(1)
			<-ctx.Done()
		}
		return ctx.Err()
	})
	f.awaitRows(0, "1 = 1")
	time.Sleep(healthyFor)
	return &hanging
}

// requireFlow waits until at least n attempts hang, and then for several batches of another topic.
// Every scan has the hanging backlog before them.
func (f *fixture) requireFlow(hanging *atomic.Int64, n int64) {
	const batches, size = 3, 20
	f.await("the hanging attempts", func() bool { return hanging.Load() >= n })
	for i := range batches {
		f.add(independent("other", fmt.Sprint("other ", i, "/"), size)...)
		f.await("the other topic's events", func() bool {
			require.Less(f.t, int(hanging.Load()), f.Concurrency, "the hanging attempts have taken every slot")
			return f.settledOf("other") == (i+1)*size
		})
	}
}
