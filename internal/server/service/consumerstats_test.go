package service

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const minuteMs = 60_000

func TestPendingDurationEndsAtLatestActivity(t *testing.T) {
	const now = 100 * minuteMs
	for name, c := range map[string]struct {
		record   inbox.Record
		duration time.Duration
		pending  bool
	}{
		"hung handler":       {inbox.Record{State: inbox.InProgress, Lease: now + 1}, 100 * time.Minute, true},
		"keeps failing":      {inbox.Record{State: inbox.Released, Since: 99 * minuteMs}, 99 * time.Minute, true},
		"failed once":        {inbox.Record{State: inbox.Released, Created: 50 * minuteMs, Since: 51 * minuteMs}, time.Minute, true},
		"never redelivered":  {inbox.Record{State: inbox.Released, Since: 40 * minuteMs}, 40 * time.Minute, false},
		"crashed long ago":   {inbox.Record{State: inbox.InProgress, Lease: minuteMs}, time.Minute, false},
		"may have been sent": {inbox.Record{State: inbox.Released, External: true}, 100 * time.Minute, true},
	} {
		duration, pending := pendingFor(&c.record, now)
		require.Equal(t, c.duration, duration, name)
		require.Equal(t, c.pending, pending, name)
	}
}

// busyInbox returns an inbox with one message in progress per consumer. The last consumer's message
// was started an hour before the returned time.
func busyInbox(t testing.TB, consumers int) (box *inbox.Inbox, now uint64) {
	box, now = inbox.New(), 60*minuteMs
	limits := inbox.Limits{Records: 1 << 30, Bytes: 1 << 40, Consumers: 1 << 30, Retention: now, Lease: 2 * now}
	for i := consumers; i > 0; i-- {
		at := inbox.Moment{Time: now}
		if i == consumers {
			at.Time = 0
		}
		key := inbox.Key{ConsumerKey: consumerOf(fmt.Appendf(nil, "%06d", i)), Message: "m"}
		decision := box.Decide(at, &limits, &inbox.Call{Kind: inbox.Begin, Key: key, Owner: [16]byte{1}})
		require.Nil(t, decision.Problem)
		box.Commit(&decision.Change)
	}
	return box, now
}

func TestBacklogScanRanksStuckConsumerFirst(t *testing.T) {
	named, others := scanBacklogs(busyInbox(t, 5000))
	require.Len(t, named, maxNamedConsumers)
	require.Equal(t, Backlog{Consumer: "005000", Pending: 1, LongestPending: time.Hour}, named[0])
	require.Equal(t, Backlog{Pending: 5000 - maxNamedConsumers}, others)
	require.Equal(t, ConsumerStats{OtherBacklog: Backlog{Pending: 5000, LongestPending: time.Hour}},
		ConsumerStats{Backlogs: named, OtherBacklog: others}.withoutNames())
}

func TestCallCountersAreBounded(t *testing.T) {
	const processed, consumers = kvoncev1.InboxResult_PROCESSED, 100_000
	var calls consumerCalls
	for i := range consumers {
		calls.add(fmt.Sprint(i), processed)
	}
	calls.add("0", processed)
	named, others := calls.read()
	require.Len(t, named, maxNamedConsumers)
	require.EqualValues(t, 2, named["0"][processed])
	require.Equal(t, ConsumerStats{OtherCalls: CallCounts{processed: consumers + 1}},
		ConsumerStats{Calls: named, OtherCalls: others}.withoutNames())
}

func BenchmarkScanOf100000Consumers(b *testing.B) {
	box, now := busyInbox(b, 100_000)
	view := box.Copy()
	for b.Loop() {
		scanBacklogs(view, now)
	}
}
