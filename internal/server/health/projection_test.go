package health

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// fakeInbox simulates an inbox in which each finished message takes 300 bytes and is retained for
// an hour.
type fakeInbox struct {
	projector
	now    sampleTime
	scopes [2]inbox.Usage
	usages map[inbox.ConsumerKey]inbox.Usage
}

var (
	orders   = inbox.ConsumerKey{Scope: inbox.ScopeUser, Name: "orders"}
	invoices = inbox.ConsumerKey{Scope: inbox.ScopeUser, Name: "invoices"}
	httpKeys = inbox.ConsumerKey{Scope: inbox.ScopeHTTP, Name: "route"}
)

type ratesPerSecond map[inbox.ConsumerKey]float64

func newFakeInbox() *fakeInbox {
	f := &fakeInbox{usages: map[inbox.ConsumerKey]inbox.Usage{}}
	f.update(f, f.now)
	return f
}

func (f *fakeInbox) Consumer(k inbox.ConsumerKey) (*inbox.Consumer, bool) {
	return &inbox.Consumer{ConsumerKey: k, RetentionPeriods: inbox.RetentionPeriods{Retention: uint64(time.Hour.Milliseconds())}}, true
}

func (f *fakeInbox) ScopeUsage(s inbox.Scope) inbox.Usage { return f.scopes[s] }

func (f *fakeInbox) Usages(visit func(inbox.ConsumerKey, inbox.Usage) bool) {
	for k, u := range f.usages {
		visit(k, u)
	}
}

// finish simulates messages finishing at the given rates. It advances cluster time, but not the
// wall clock.
func (f *fakeInbox) finish(d time.Duration, rates ratesPerSecond) {
	f.now.clusterMs += uint64(d.Milliseconds())
	for k, rate := range rates {
		u, growth := f.usages[k], rate*d.Seconds()*float64(time.Hour.Milliseconds())
		for _, sums := range []*inbox.Usage{&u, &f.scopes[k.Scope]} {
			sums.RecordTime += growth
			sums.ByteTime += 300 * growth
		}
		f.usages[k] = u
	}
}

// run simulates the given rates for the duration d and returns the last projection. Without
// traffic, cluster time stops.
func (f *fakeInbox) run(d time.Duration, rates ratesPerSecond) (p projection) {
	for range d / sampleInterval {
		if len(rates) > 0 {
			f.finish(sampleInterval, rates)
		}
		f.now.wall = f.now.wall.Add(sampleInterval)
		p = f.update(f, f.now)
	}
	return p
}

func TestProjectionEqualsRateMultipliedByRetention(t *testing.T) {
	f, rates := newFakeInbox(), ratesPerSecond{orders: 2, invoices: 1, httpKeys: 7}
	require.Zero(t, f.run(minRateWindow-sampleInterval, rates))
	want := projection{total: inboxSize{36_000, 300 * 36_000}, http: inboxSize{25_200, 300 * 25_200},
		largest: largestConsumers{inboxSize: inboxSize{7_200, 300 * 7_200}, byRecords: "orders", byBytes: "orders"}}
	for range time.Hour / sampleInterval {
		require.Equal(t, want, f.run(sampleInterval, rates))
		require.LessOrEqual(t, len(f.baselines), 2)
	}
}

func TestProjectionDecaysWhileClusterTimeIsPaused(t *testing.T) {
	f := newFakeInbox()
	require.EqualValues(t, 36_000, f.run(time.Minute, ratesPerSecond{orders: 10}).total.records)
	require.EqualValues(t, 9_000, f.run(3*time.Minute, nil).total.records)
	require.Zero(t, f.run(maxRateWindow, nil))
}

func TestCatchingUpDoesNotInflateTheProjection(t *testing.T) {
	f, rates := newFakeInbox(), ratesPerSecond{orders: 1}
	f.finish(8*time.Minute, rates)
	require.EqualValues(t, 3_600, f.run(sampleInterval, rates).total.records)
}

func TestProjectionResetsWhenInboxCountersReset(t *testing.T) {
	f, rates := newFakeInbox(), ratesPerSecond{orders: 1}
	f.run(12*time.Minute, rates)
	delete(f.usages, orders)
	require.InDelta(t, 1_800, f.run(time.Minute, rates).largest.records, 1_800, "the consumer emptied")

	f.now.restores, f.scopes, f.usages = 1, [2]inbox.Usage{}, map[inbox.ConsumerKey]inbox.Usage{}
	require.Zero(t, f.run(minRateWindow, rates), "a snapshot was loaded")
	require.EqualValues(t, 3_600, f.run(sampleInterval, rates).total.records)
}

func TestOnlyEnforcedQuotasProduceWarnings(t *testing.T) {
	off := []Quota{{Name: "inbox_consumer_records", Usage: Usage{Used: 5}}}
	require.Empty(t, quotaWarnings(off))
	require.Empty(t, projectionWarnings(off))
	require.Empty(t, projectionWarnings([]Quota{{Usage: Usage{Used: 5, Limit: 5}}}))
}
