package relays

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
)

const probeAfter, probeInterval, slowProbeInterval = 10 * time.Second, time.Second, 5 * time.Second

func TestHangingAttemptsAreNotRewritten(t *testing.T) { onEach(t, testHangingAttempts) }

func TestHangingAttemptsAreNotRewrittenWithoutIndex(t *testing.T) {
	onEach(t, withoutIndex(testHangingAttempts))
}

func testHangingAttempts(f *fixture) {
	f.add(slices.Concat(independent("silent", "hanging ", 19), series("silent", "a", 5))...)
	f.start(byTopic)
	f.await("the attempts", func() bool { return len(f.attemptsOf("silent")) >= 20 })
	for range 3 {
		f.awaitRound()
	}
	require.Zero(f.t, f.count("retry_at <> 0 OR failures <> 0"))
	require.Len(f.t, f.attemptsOf("silent"), 20)
}

func TestOutageIsProbed(t *testing.T) {
	onEach(t, func(f *fixture) {
		var probesHang atomic.Bool
		outage, repair := context.WithCancel(f.t.Context())
		defer repair()
		for i := range 20 {
			f.add(series("down", fmt.Sprint("old ", i), 3)...)
		}
		f.start(func(ctx context.Context, a attempt) error {
			if probesHang.Load() && a.Topic == "down" && a.Number > 2 {
				<-outage.Done()
			}
			if outage.Err() != nil {
				return nil
			} else if a.Topic == "flaky" && len(f.attemptsOf(a.Key)) <= 2 {
				return errRefused
			}
			return byTopic(ctx, a)
		})
		f.awaitRows(20, "failures > 0")
		time.Sleep(probeAfter)
		f.awaitRound() // The retries that were chosen earlier have started.
		probesHang.Store(true)
		start, before := time.Now(), f.retriesOf("down")
		f.skipBackoff()

		// At the pace of hanging probes, 50 events would take longer than the test waits.
		f.add(slices.Concat(independent("down", "new ", 50), independent("flaky", "flaky ", 50))...)
		f.await("all first attempts, the other topic's retries, and two probes", func() bool {
			// One more is allowed for a retry that was chosen just before the start.
			probes := f.retriesOf("down") - before
			require.LessOrEqual(f.t, probes, int(time.Since(start)/slowProbeInterval)+2)
			return probes >= 2 && f.settledOf("flaky") == 50 && f.count("topic = 'down' AND failures > 0") == 70
		})

		repair()
		f.skipBackoff()
		f.awaitRows(0, "1 = 1")
		require.Equal(f.t, 110, f.settledOf("down"))
	}, waits)
}

// retriesOf leaves out each event's first retry, which is not paced.
func (f *fixture) retriesOf(topic string) (retries int) {
	attempts := map[string]int{}
	for _, a := range f.attemptsOf(topic) {
		if attempts[a.Key]++; attempts[a.Key] > 2 {
			retries++
		}
	}
	return retries
}

// Behind the others, at the pace of probes, the event would take longer than the test waits.
func TestShortOutageEndsAmongEventsThatAlwaysFail(t *testing.T) {
	onEach(t, func(f *fixture) {
		f.add(independent("down", "hopeless ", 250)...)
		f.exec("UPDATE kvonce_outbox_events SET failures = 9, retry_at = 1")
		f.start(func(_ context.Context, a attempt) error {
			if a.Key == "unlucky/0" && a.Number > 2 {
				return nil
			}
			return errRefused
		})
		f.await("a failure", func() bool { return f.count("failures > 9") > 0 })
		time.Sleep(probeAfter)
		f.skipBackoff()
		f.add(series("down", "unlucky", 1)...)
		f.awaitSettled("down", 1)
	}, waits)
}

// No page shows the events behind the backlog, so reserving slots for them would only delay them.
func TestSilentBacklogGetsAllSlotsWithoutIndex(t *testing.T) {
	onEach(t, withoutIndex(func(f *fixture) {
		f.add(independent("silent", "event ", 250)...)
		f.Concurrency = 20
		f.start(byTopic)
		f.await("all slots to be used", func() bool { return len(f.attemptsOf("silent")) == f.Concurrency })
	}))
}

func TestHangingRetriesLeaveRoomForTheirTopic(t *testing.T) {
	onEach(t, func(f *fixture) {
		f.add(independent("mixed", "hanging ", 20)...)
		f.exec("UPDATE kvonce_outbox_events SET failures = 1, retry_at = 1")
		f.Concurrency = 10
		f.start(func(ctx context.Context, a attempt) error {
			if strings.HasPrefix(a.Key, "hanging") {
				<-ctx.Done()
			}
			return ctx.Err()
		})
		f.await("the retries", func() bool { return len(f.attemptsOf("mixed")) == 5 })
		f.add(independent("mixed", "healthy ", 20)...)
		f.awaitSettled("mixed", 20)

		f.add(event{key: "hanging first attempt", topic: "mixed"})
		f.await("a hanging first attempt", func() bool { return len(f.attemptsOf("hanging first attempt")) == 1 })
		f.awaitRenewals(2) // More than a second has passed since the last confirmation.
		f.add(event{key: "last", topic: "mixed"})
		f.awaitSettled("mixed", 21)
	})
}

// No attempt times out during this test, so a slot that the silent topic takes is lost for good.
func TestSilentTopicGetsHalfOfTheSlots(t *testing.T) {
	onEach(t, func(f *fixture) {
		events := independent("healthy", "event ", 2500) // Each kind of silent events fills more than a page.
		for i := 0; i < len(events); i += 5 {
			events[i].topic = "silent"
		}
		f.add(events...)
		f.Concurrency = 20
		f.start(byTopic)
		f.await("the healthy events", func() bool {
			done := f.settledOf("healthy") == 2000
			require.LessOrEqual(f.t, len(f.attemptsOf("silent")), f.Concurrency/2+1)
			return done && len(f.attemptsOf("silent")) > 0
		})
	})
}

func TestTimeoutNamesLikelyCauses(t *testing.T) {
	onEach(t, func(f *fixture) {
		f.add(series("silent", "a", 2)...)
		f.Timeout = 100 * time.Millisecond
		f.start(byTopic)
		f.awaitRows(1, "failures > 0")
		require.Contains(f.t, f.lastError("a/0"), "stream or queue")
	})
}

func (f *fixture) lastError(key string) (text string) {
	require.NoError(f.t, f.db.QueryRow("SELECT last_error FROM kvonce_outbox_events WHERE event_key = '"+key+"'").Scan(&text))
	return text
}

func TestPublisherSeesAttemptAndAge(t *testing.T) {
	onEach(t, func(f *fixture) {
		start := time.Now()
		f.add(event{"old", "down", "a"}, event{"new", "healthy", nil}, event{"inherited", "healthy", "b"})
		f.exec("UPDATE kvonce_outbox_events SET created_at = created_at - 3600000 WHERE event_key = 'old'")
		f.exec("UPDATE kvonce_outbox_events SET failures = 7, retry_at = 1 WHERE event_key = 'inherited'")
		f.start(byTopic)
		f.awaitSettled("healthy", 2)
		f.await("three attempts", func() bool { return len(f.attemptsOf("old")) >= 3 })

		old, fresh := f.attemptsOf("old"), f.attemptsOf("new")[0]
		require.Equal(f.t, []int{1, 2, 3, 1, 8},
			[]int{old[0].Number, old[1].Number, old[2].Number, fresh.Number, f.attemptsOf("inherited")[0].Number})
		tolerance := float64(time.Since(start) + time.Second)
		require.InDelta(f.t, 0, fresh.Age, tolerance)
		require.InDelta(f.t, time.Hour, old[0].Age, tolerance)
		require.Greater(f.t, old[2].Age, old[0].Age)
	}, everyDialect)
}

func TestGiveUpParksTheEvent(t *testing.T) { onEach(t, testGiveUp, everyDialect) }

func TestGiveUpParksTheEventWithoutIndex(t *testing.T) { onEach(t, withoutIndex(testGiveUp)) }

func testGiveUp(f *fixture) {
	f.add(event{"a/0", "healthy", "a"}, event{"a/1", "hopeless", "a"}, event{"a/2", "successor", "a"},
		event{"b/0", "hopeless later", "b"}, event{"b/1", "successor", "b"}, event{"unordered", "hopeless", nil},
		event{"c/0", "down", "c"}, event{"c/1", "healthy", "c"})
	f.start(func(ctx context.Context, a attempt) error {
		switch {
		case a.Topic == "hopeless later" && len(f.attemptsOf(a.Key)) == 1:
			return errRefused
		case a.Topic == "hopeless" || a.Topic == "hopeless later":
			return consume.GiveUp(fmt.Errorf("nobody wants %s ✉", a.Key))
		case a.Topic == "successor": // Otherwise a crash could publish the predecessor after this event.
			var first string
			err := f.db.QueryRow("SELECT MIN(event_key) FROM kvonce_outbox_events " +
				"WHERE outbox = 'events' AND topic <> 'healthy' AND order_key = '" + a.OrderKey + "'").Scan(&first)
			if err == nil && first != a.Key {
				f.t.Errorf("%s was attempted before %s was parked", a.Key, first)
			}
			return err
		}
		return byTopic(ctx, a)
	})
	f.await("the parking", func() bool {
		require.Zero(f.t, f.count("topic = 'hopeless' AND failures > 1"), "an event was retried after GiveUp")
		return f.count("outbox = 'events/parked' AND retry_at = 0") == 3
	})
	f.awaitSettled("successor", 2)
	for _, key := range []string{"a/1", "b/0", "unordered"} {
		require.Contains(f.t, f.lastError(key), "nobody wants "+key+" ✉")
	}
	f.awaitRows(1, "event_key = 'c/0' AND failures >= 2")
	f.awaitRows(2, "outbox = 'events'")
	require.Equal(f.t, 2, f.count("outbox = 'events' AND order_key = 'c'"), "an ordinary error must park nothing")
	require.Len(f.t, f.attemptsOf("hopeless"), 2)
}
