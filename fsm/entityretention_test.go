package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// accountUpdate builds a delivery of a message for the entity "account".
func accountUpdate(kind inbox.Kind, key string, sequence uint64) inbox.Call {
	c := messageCall(kind, key, "body")
	c.Entity, c.Sequence = "account", sequence
	return c
}

// abandon takes a grant with the given call, and ends it with the other.
func (w *world) abandon(begin, end inbox.Call) inbox.Status {
	grant := w.run(message(begin)).Inbox
	end.Kind, end.Key, end.Fence = inbox.Abandon, begin.Key, grant.Fence
	return w.status(message(end))
}

// idle lets time pass on a state that was loaded from a snapshot, as after a restart.
func (w *world) idle(duration uint64) {
	w.s = restored(w.t, snapshotOf(w.t, w.s))
	for end := w.time + duration; w.time < end; {
		w.time += second
		w.apply(&Entry{})
	}
}

// operate sends an operator's call about the message "m5".
func (w *world) operate(c inbox.Call) {
	w.t.Helper()
	c.Message = "m5"
	require.Zero(w.t, w.run(message(c)).Failure)
}

// lateMessage is a way in which the message "m5" waits for an operator, who then readmits it.
type lateMessage struct {
	setAside func(*world)
	readmit  inbox.Call
	key      string // the key under which the message arrives again
}

var rejectedMessage = lateMessage{
	setAside: func(w *world) {
		status := w.abandon(accountUpdate(inbox.Begin, "m5", 5), inbox.Call{NotSent: true, GiveUp: true})
		require.Equal(w.t, inbox.DeadMessage, status)
	},
	readmit: inbox.Call{Kind: inbox.Retry, Fingerprint: "body"},
	key:     "m5",
}

var uncertainMessage = lateMessage{
	setAside: func(w *world) {
		begin := accountUpdate(inbox.Begin, "m5", 5)
		begin.External, begin.Lease = true, second
		require.Equal(w.t, inbox.UncertainMessage, w.abandon(begin, inbox.Call{}))
		w.idle(2 * second)
	},
	readmit: inbox.Call{Kind: inbox.Resolve, Verdict: inbox.WasNotApplied},
	key:     "m5",
}

var conflictingMessage = lateMessage{
	setAside: func(w *world) {
		w.run(message(messageCall(inbox.Process, "m5", "another body")))
		require.Equal(w.t, inbox.Conflict, w.status(message(accountUpdate(inbox.Process, "m5", 5))))
	},
	readmit: inbox.Call{Kind: inbox.Redrive, Fingerprint: "body", NewMessage: "m5-again", RedriveKey: "r"},
	key:     "m5-again",
}

// overtakenAt returns a world with a retention of one minute, in which sequence 6 has overtaken m.
func (m lateMessage) overtakenAt(t *testing.T, level uint64) *world {
	w := worldAt(t, level, Change{InboxRetention, minute})
	m.setAside(w)
	require.Equal(t, inbox.Processed, w.status(message(accountUpdate(inbox.Process, "m6", 6), put("balance", "6"))))
	return w
}

// replayLate readmits and delivers m after the retention, and returns the balance.
func (m lateMessage) replayLate(w *world) string {
	w.idle(2 * minute)
	w.operate(m.readmit)
	w.idle(10 * second)
	w.run(message(accountUpdate(inbox.Process, m.key, 5), put("balance", "5")))
	return w.value("balance")
}

func TestLateReplayCannotOverwriteANewerMessageFromLevel8(t *testing.T) {
	messages := map[string]lateMessage{
		"rejected": rejectedMessage, "uncertain": uncertainMessage, "conflicting": conflictingMessage,
	}
	for name, m := range messages {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, "5", m.replayLate(m.overtakenAt(t, 7)), "level 7 is frozen")
			require.Equal(t, "6", m.replayLate(m.overtakenAt(t, 8)))

			w := m.overtakenAt(t, 8)
			w.s.Restore(w.s.ClusterName(), ID{9})
			require.Equal(t, "6", m.replayLate(w), "after a restore")
		})
	}
}

func TestChangeToLevel8KeepsTheEntitiesOfEarlierMessages(t *testing.T) {
	for name, m := range map[string]lateMessage{"rejected": rejectedMessage, "uncertain": uncertainMessage} {
		t.Run(name, func(t *testing.T) {
			w := m.overtakenAt(t, 7)
			w.apply(&Entry{NewLevel: 8})
			w.time += 2 * minute // without a restart, which would rebuild the indexes
			w.apply(&Entry{})
			require.Equal(t, "6", m.replayLate(w))
		})
	}
}

func TestStaleReplayStaysStaleWhenItIsRetriedAgain(t *testing.T) {
	w := rejectedMessage.overtakenAt(t, 8)
	require.Equal(t, "6", rejectedMessage.replayLate(w))
	require.Equal(t, "6", rejectedMessage.replayLate(w))
}

func TestEntityExpiresAfterItsLastDeadLetter(t *testing.T) {
	w := rejectedMessage.overtakenAt(t, 8)
	w.run(message(accountUpdate(inbox.Process, "other", 7)))
	conflict := accountUpdate(inbox.Process, "m5", 8)
	conflict.Fingerprint = "second body"
	require.Equal(t, inbox.Conflict, w.status(message(conflict)))

	for _, fingerprint := range []string{"body", "second body"} {
		w.idle(2 * minute)
		require.EqualValues(t, 1, w.s.Inbox().Stats().Entities)
		w.operate(inbox.Call{Kind: inbox.Discard, Fingerprint: fingerprint})
	}
	w.apply(&Entry{})
	require.Zero(t, w.s.Inbox().Stats().Entities)
	require.Zero(t, w.s.Inbox().Stats().Consumers)
}

func TestDeadLetterKeepsOnlyItsOwnEntity(t *testing.T) {
	w := rejectedMessage.overtakenAt(t, 8)
	otherEntity, otherConsumer := accountUpdate(inbox.Process, "a", 1), accountUpdate(inbox.Process, "b", 1)
	otherEntity.Entity, otherConsumer.Name = "other", "other"
	w.run(message(otherEntity))
	w.run(message(otherConsumer))
	w.idle(2 * minute)
	require.EqualValues(t, 1, w.s.Inbox().Stats().Entities)
}
