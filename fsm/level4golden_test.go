package fsm

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/registry"
)

// Release 0.4.0 returns the same responses, digests and snapshots for the entries in the file.
func TestLevel4MatchesGoldenFile(t *testing.T) {
	w := &transcript{world: newWorld(t)}
	w.record(&Entry{NewLevel: 4})
	for _, recordFeature := range []func(){
		w.recordClientSlots, w.recordLockQueue, w.recordStops, w.recordCorrection, w.recordLeases, w.recordShares,
		w.recordExpiryTurns, w.recordClockMark,
	} {
		recordFeature()
		w.recordSnapshot()
	}
	w.s.Restore("test", ID{9})
	w.text = append(w.text, "restore\n"...)
	w.record(&Entry{})
	w.recordSnapshot()
	golden(t, "transcript.v4", w.text)
}

func (w *transcript) set(changes ...Change) {
	w.t.Helper()
	w.expect(NoFailure, nil, &Command{Kind: SetSettings, Changes: changes})
}

// expectStatus runs an inbox call and checks its status.
func (w *transcript) expectStatus(want inbox.Status, c inbox.Call) *inbox.Response {
	w.t.Helper()
	a := w.expect(NoFailure, nil, message(c)).Inbox
	require.Equal(w.t, want, a.Status)
	return a
}

// wait records empty entries until the given amount of cluster time has passed.
func (w *transcript) wait(ms uint64) {
	for end := w.s.Time() + ms; w.s.Time() < end; {
		w.time = w.s.Time() + maxStep
		w.record(&Entry{})
	}
}

func (w *transcript) recordRegistration(n uint64, user string, reserve uint64) Result {
	reg := registry.Registration{Verifier: verifierOf(n), User: user, Reserve: reserve, TTL: minute}
	return w.record(&Entry{Items: []Item{{Kind: ItemRegisterAs, Register: reg}}})[0]
}

func (w *transcript) recordClientSlots() {
	w.set(Change{MaxClients, 2}, Change{MaxClientsPerUser, 1})
	first := w.recordRegistration(1, "anna", 0).Client
	require.Equal(w.t, registry.UserClientsFull, w.recordRegistration(2, "anna", 0).Code)
	w.recordRegistration(3, "bruno", 0)
	require.Equal(w.t, registry.ClientsFull, w.recordRegistration(4, "carla", 0).Code)
	require.True(w.t, w.recordRegistration(5, "root", 1).Client.Reserved)
	w.recordSnapshot()
	require.EqualValues(w.t, 1, w.expect(NoFailure, nil, expire(first.ID, 999)).Ops[0].Deleted)
	w.set(Change{MaxClients, 100})
}

func (w *transcript) recordLockQueue() {
	holder := &owner{n: 6, id: w.recordRegistration(6, "dora", 0).Client.ID}
	held := lockKey("job", w.expect(NoFailure, holder, opCommand(join("job"))).Revision)
	fenced := txnOf(Op{Kind: CheckLock, Key: []byte(held)}, put("data", "v"))
	w.expect(NoFailure, nil, opCommand(put(held, "new address")))
	w.expect(InvalidCommand, nil, opCommand(Op{Kind: Put, Key: []byte(held), TTL: hour}))
	w.expect(NoFailure, nil, opCommand(put(lockKey("other", w.s.Revision()+1), "plain data")))
	w.expect(NoFailure, holder, opCommand(tryLock("other")))
	w.expect(NoFailure, nil, fenced)
	w.recordSnapshot()
	w.expect(NoFailure, nil, expire(holder.id))
	w.expect(LockLost, nil, fenced)
}

func (w *transcript) recordStops() {
	for _, key := range []string{"held", "resumed", "applied", "rejected"} {
		stop := messageCall(inbox.Stop, key, "")
		stop.Reason = "recalled"
		w.expectStatus(inbox.Changed, stop)
	}
	require.True(w.t, w.expectStatus(inbox.InProgressMessage, messageCall(inbox.Process, "held", "x")).Stopped)

	unstop := messageCall(inbox.Unstop, "resumed", "")
	unstop.Name, unstop.IfVersion = "payments", "outdated"
	w.expect(InboxFailure+Failure(inbox.VersionChanged), nil, message(unstop))
	stop, _ := w.s.Inbox().Stopped(unstop.Key)
	unstop.IfVersion = inbox.MessageVersion(nil, stop)
	w.expectStatus(inbox.Changed, unstop)

	resolve := func(key string, verdict inbox.Verdict) {
		c := messageCall(inbox.Resolve, key, "")
		c.Verdict = verdict
		w.expect(NoFailure, nil, message(c))
	}
	resolve("applied", inbox.WasApplied)
	resolve("rejected", inbox.GivenUp)
	w.recordSnapshot()
	w.expectStatus(inbox.Duplicate, messageCall(inbox.Process, "applied", "x"))
	w.expectStatus(inbox.DeadMessage, messageCall(inbox.Process, "rejected", "x"))
}

// recordCorrection admits another body for the message that recordStops rejected.
func (w *transcript) recordCorrection() {
	retry := callFor(inbox.RetryCorrected, "payments", "rejected", "x")
	letter, ok := w.s.Inbox().DeadLetter(retry.Key, "x")
	require.True(w.t, ok)
	retry.NewFingerprint, retry.IfVersion = "y", letter.Version()
	w.expect(NoFailure, nil, message(retry))
	w.recordSnapshot()
	w.expectStatus(inbox.Processed, messageCall(inbox.Process, "rejected", "y"))
}

func (w *transcript) recordLeases() {
	first, next := messageCall(inbox.Begin, "first", "x"), messageCall(inbox.Process, "next", "x")
	first.External, first.IdempotencyWindow, first.Lease, first.Alone = true, day, second, true
	first.Entity, first.Sequence, next.Entity, next.Sequence = "parcel", 1, "parcel", 2
	w.expectStatus(inbox.Granted, first)
	w.expectStatus(inbox.InProgressMessage, next)
	w.wait(first.Lease + 1)
	first.Owner[0]++
	a := w.expectStatus(inbox.Granted, first)
	require.Equal(w.t, []uint64{1, 1}, []uint64{a.LostGrants, a.Crashes})
}

func (w *transcript) recordShares() {
	w.set(Change{InboxEntities, 8}, Change{InboxConsumerRecords, 1000})
	take := func(consumer string, i int) *Command {
		c := callFor(inbox.Process, consumer, fmt.Sprint(i), "")
		c.Entity, c.Sequence = fmt.Sprint(i), 1
		return message(c)
	}
	var a *Response
	for i := 0; a == nil || a.Failure == NoFailure; i++ {
		a = responseOf(w.t, w.record(&Entry{Items: []Item{unregisteredItem(take("greedy", i))}})[0])
	}
	require.Equal(w.t, inbox.DetailShareOf+"inbox_entities", a.Detail)
	w.expect(NoFailure, nil, take("quiet", 0))

	limit := w.s.settings[InboxConsumers]
	w.set(Change{InboxConsumers, 1})
	w.expect(InboxFailure+Failure(inbox.Full), nil, message(callFor(inbox.Process, "unseen", "m", "")))
	w.expect(NoFailure, nil, message(callFor(inbox.Pause, "unseen", "", ""))) // operators are exempt
	w.set(Change{InboxConsumers, limit})
}

// recordExpiryTurns lets keys and the messages of two consumers expire at the same time, with a
// budget that spreads their removal over several entries.
func (w *transcript) recordExpiryTurns() {
	w.set(Change{InboxRetention, second}, Change{RemovalsPerEntry, 2})
	keys := w.s.Keys()
	for i := range 3 {
		w.expect(NoFailure, nil, opCommand(Op{Kind: Put, Key: fmt.Append(nil, "brief", i), TTL: second}))
		for _, consumer := range []string{"left", "right"} {
			w.expectStatus(inbox.Processed, callFor(inbox.Process, consumer, fmt.Sprint(i), ""))
		}
	}
	w.wait(second + 4*maxStep)
	require.Equal(w.t, keys, w.s.Keys())
	_, retained := w.s.Inbox().Get(callFor(inbox.Process, "right", "2", "").Key)
	require.False(w.t, retained)
}

// recordClockMark applies an entry from a leader whose clock is a day ahead, and then undoes that.
func (w *transcript) recordClockMark() {
	begin := messageCall(inbox.Begin, "ahead", "x")
	begin.External, begin.IdempotencyWindow = true, hour
	w.recordAt(year2026+w.time+day, &Entry{Items: []Item{unregisteredItem(message(begin))}})
	w.time = w.s.Time()
	w.recordSnapshot()
	begin.Message = "behind"
	w.expect(InboxFailure+Failure(inbox.ClockBehind), nil, message(begin))
	lowered := w.expect(NoFailure, nil, &Command{Kind: ResetClockMark, Wall: year2026 + w.time}).Ops[0]
	require.InDelta(w.t, day, lowered.Number, second)
	w.expectStatus(inbox.Granted, begin)
}
