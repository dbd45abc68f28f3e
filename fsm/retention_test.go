package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

func TestHTTPRetentionAppliesToStoredKeys(t *testing.T) {
	for _, x := range []struct{ level, from, to, left uint64 }{
		{2, day, minute, 2}, {3, day, minute, 0},
		{2, minute, day, 0}, {3, minute, day, 2},
	} {
		w := newWorld(t, Change{InboxRecords, 2}, Change{HTTPRetention, x.from})
		w.apply(&Entry{NewLevel: x.level})
		for _, route := range []string{"\x00put", "\x00txn"} {
			c := messageCall(inbox.Process, "key", "x")
			c.ConsumerKey = inbox.ConsumerKey{Scope: inbox.ScopeHTTP, Name: route}
			require.Equal(t, inbox.Processed, w.status(message(c)))
		}
		w.run(&Command{Kind: SetSettings, Changes: []Change{{HTTPRetention, x.to}}})
		w.s = restored(t, snapshotOf(t, w.s))
		for ; w.time < 2*minute; w.time += second {
			w.apply(&Entry{})
		}
		require.Equal(t, x.left, w.s.Inbox().Stats().Records, "%+v", x)
		if x.to == minute {
			w.apply(&Entry{NewLevel: 3})
			require.Zero(t, w.s.Inbox().Stats().Records, "the upgrade applies an earlier change")
		}
	}
}

func TestOmittedRedeliveryHorizonIsKeptAtLevel3AndAbove(t *testing.T) {
	for level, want := range map[uint64]Failure{2: NoFailure, 3: InboxFailure + Failure(inbox.RetentionTooShort)} {
		w := newWorld(t)
		w.apply(&Entry{NewLevel: level})
		declare := func(s inbox.RetentionPeriods) Failure {
			return w.run(message(inbox.Call{Kind: inbox.SetConsumer, Declared: true, Periods: s})).Failure
		}
		require.Zero(t, declare(inbox.RetentionPeriods{Retention: day, Horizon: hour}))
		require.Zero(t, declare(inbox.RetentionPeriods{Retention: 2 * day}))
		require.Equal(t, want, declare(inbox.RetentionPeriods{Retention: 720}))
		require.Equal(t, want, declare(inbox.RetentionPeriods{Retention: day, EntityRetention: 720}))
		require.Zero(t, declare(inbox.RetentionPeriods{Retention: 720, Horizon: 100}))
	}
}

func TestOmittedPeriodShortensNothingFromLevel6(t *testing.T) {
	type days struct{ keys, entities uint64 }
	for _, x := range []struct{ first, second, at5, at6 days }{
		{days{35, 0}, days{}, days{14, 14}, days{35, 35}},
		{days{2, 0}, days{}, days{14, 14}, days{14, 14}},
		{days{35, 0}, days{2, 0}, days{2, 2}, days{2, 2}},
		{days{35, 90}, days{2, 0}, days{2, 2}, days{2, 90}},
		{days{35, 90}, days{0, 2}, days{14, 2}, days{35, 2}},
		{days{2, 3}, days{35, 0}, days{35, 35}, days{35, 35}},
	} {
		for level, want := range map[uint64]days{5: x.at5, 6: x.at6} {
			w := worldAt(t, level)
			set := func(call inbox.Call) days {
				call.Kind = inbox.SetConsumer
				c := message(call)
				require.Zero(t, w.run(c).Failure)
				w.s = restored(t, snapshotOf(t, w.s))
				got, _ := w.s.Inbox().Consumer(c.Inbox.ConsumerKey)
				return days{got.Retention / day, got.EntityRetention / day}
			}
			declare := func(d days) days {
				return set(inbox.Call{Declared: true,
					Periods: inbox.RetentionPeriods{Retention: d.keys * day, EntityRetention: d.entities * day, ResultRetention: hour}})
			}
			w.run(message(messageCall(inbox.Process, "m", "x"))) // A reset would remove an empty consumer.
			declare(x.first)
			require.Equal(t, want, declare(x.second), "%+v at level %d", x, level)
			require.Equal(t, days{14, 14}, set(inbox.Call{}))
		}
	}
}

func (w *world) setInboxRetention(retention uint64) {
	require.Zero(w.t, w.run(&Command{Kind: SetSettings, Changes: []Change{{InboxRetention, retention}}}).Failure)
}

func (w *world) periodsOf(consumer string) inbox.RetentionPeriods {
	c, _ := w.s.Inbox().Consumer(inbox.ConsumerKey{Name: consumer})
	return c.RetentionPeriods
}

func TestUndeclaredConsumerFollowsARaisedRetentionFromLevel8(t *testing.T) {
	for level, want := range map[uint64]inbox.Status{7: inbox.Processed, 8: inbox.Duplicate} {
		w := worldAt(t, level, Change{InboxRetention, 14 * second})
		delivery := message(messageCall(inbox.Process, "m", "x"))
		w.run(delivery)
		w.setInboxRetention(30 * second)
		w.idle(20 * second)
		require.Equal(t, want, w.status(delivery), "level %d", level)
	}
}

func TestChangeToLevel8AppliesAnEarlierRaiseOfTheRetention(t *testing.T) {
	w := worldAt(t, 7)
	w.run(message(messageCall(inbox.Process, "m", "x")))
	w.setInboxRetention(30 * day)
	w.apply(&Entry{NewLevel: 8})
	want := inbox.RetentionPeriods{Retention: 30 * day, ResultRetention: 30 * day, EntityRetention: 30 * day}
	require.Equal(t, want, w.periodsOf("payments"))
}

func TestDefaultRetentionShortensNoConsumerAndChangesNoDeclaredOne(t *testing.T) {
	w := worldAt(t, 8)
	w.run(message(messageCall(inbox.Process, "m", "x")))
	declaration := inbox.Call{Kind: inbox.SetConsumer, Declared: true, Periods: inbox.RetentionPeriods{Retention: day}}
	declaration.Name = "declared"
	w.run(message(declaration))
	request := messageCall(inbox.Process, "key", "x")
	request.ConsumerKey = inbox.ConsumerKey{Scope: inbox.ScopeHTTP, Name: "\x00put"}
	w.run(message(request))

	for _, retention := range []uint64{30 * day, 2 * day, 20 * day} {
		w.setInboxRetention(retention)
		require.EqualValues(t, 30*day, w.periodsOf("payments").Retention)
		require.EqualValues(t, day, w.periodsOf("declared").Retention)
		route, _ := w.s.Inbox().Consumer(request.ConsumerKey)
		require.Equal(t, w.s.Settings()[HTTPRetention], route.Retention)
	}
}
