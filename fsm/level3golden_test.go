package fsm

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/registry"
)

// transcript applies entries and logs each entry in hex, together with its responses and the
// resulting digest.
type transcript struct {
	*world
	text []byte
}

func (w *transcript) record(e *Entry) []Result { return w.recordAt(year2026+w.time, e) }

func (w *transcript) recordAt(wall uint64, e *Entry) []Result {
	e.Wall = wall
	results := w.apply(e)
	w.text = fmt.Appendf(w.text, "entry %x\n", e.Encode(nil))
	for _, r := range results {
		w.text = fmt.Appendf(w.text, "response %x\n", r.Bytes)
	}
	w.text = fmt.Appendf(w.text, "digest %x\n", w.s.Digest())
	return results
}

func (w *transcript) recordSnapshot() {
	w.text = fmt.Appendf(w.text, "snapshot %x\n", snapshotOf(w.t, w.s))
}

// expect runs a command and checks that it returns the expected Failure value. If o is not nil, the
// command is sent as a request from that client.
func (w *transcript) expect(want Failure, o *owner, c *Command) *Response {
	w.t.Helper()
	e := &Entry{Items: []Item{unregisteredItem(c)}}
	if o != nil {
		e = o.entry(c)
	}
	a := responseOf(w.t, w.record(e)[0])
	require.Equal(w.t, want, a.Failure, a.Detail)
	return a
}

// For the entries in the golden file, the current version must produce the same responses, digests
// and snapshots as release 0.3.0.
func TestLevel3MatchesGoldenFile(t *testing.T) {
	w := &transcript{world: newWorld(t)}
	holder, waiter, closing := w.newOwner(1, 5000), w.newOwner(2, 60_000), w.newOwner(3, 60_000)
	w.recordSnapshot()
	w.record(&Entry{NewLevel: 3})
	w.expect(NoFailure, nil, &Command{Kind: SetSettings, Changes: []Change{
		{InboxMemoryBytes, 64 * mib}, {InboxConsumerRecords, 4}, {InboxConsumerBytes, 8 * mib},
		{HTTPKeyRecords, 7}, {HTTPKeyBytes, 2 * mib}, {EphemeralKeys, 2}}})
	monitor := access.Role{Name: "dashboard", Grants: []access.Grant{{Permission: access.Monitor}}}
	w.expect(NoFailure, nil, &Command{Kind: SetAccess, Access: []access.Change{{Verb: access.SetRole, Role: monitor}}})
	w.recordInboxCalls()
	w.expect(NoFailure, nil, &Command{Kind: SetSettings, Changes: []Change{{InboxRetention, 2000}}})
	brief := messageCall(inbox.Process, "m", "x")
	brief.Name = "brief"
	w.expect(NoFailure, nil, message(brief))

	w.expect(NoFailure, closing, opCommand(ephemeral("closed", "v")))
	w.expect(NoFailure, holder, opCommand(ephemeral("service", "v")))
	held := []byte(lockKey("job", w.expect(NoFailure, holder, opCommand(join("job"))).Revision))
	w.expect(EphemeralFull, holder, opCommand(ephemeral("third", "v")))
	w.expect(LockHeld, waiter, opCommand(Op{Kind: TryLock, Key: []byte("job")}))
	w.expect(NoFailure, waiter, opCommand(join("job")))
	fenced := txnOf(Op{Kind: CheckLock, Key: held}, put("data", "v"))
	w.expect(NoFailure, nil, fenced)
	w.recordSnapshot()

	w.record(closing.closing())
	for w.s.Time() < 6000 { // Advance time until the lock holder and the message with the short retention have expired.
		w.time += maxStep
		w.record(&Entry{})
	}
	w.expect(LockLost, nil, fenced)
	_, retained := w.s.Inbox().Get(brief.Key)
	require.False(t, retained)

	w.s.Restore("test", ID{9})
	w.text = append(w.text, "restore\n"...)
	register := Item{Kind: ItemRegister, Register: registry.Registration{Verifier: verifierOf(4), TTL: 5000}}
	late := &owner{n: 4, id: w.record(&Entry{Items: []Item{register}})[0].Client.ID}
	w.expect(LocksSuspended, late, opCommand(join("job")))
	w.recordSnapshot()
	golden(t, "transcript.v3", w.text)
}

func (w *transcript) recordInboxCalls() {
	const full = InboxFailure + Failure(inbox.Full)
	process := func(want Failure, key string) {
		w.expect(want, nil, message(messageCall(inbox.Process, key, "x"), increment("balance", 1)))
	}
	call := func(c inbox.Call) { w.expect(NoFailure, nil, message(c)) }
	begin := func(key string, span uint64) (inbox.Key, uint64) {
		c := messageCall(inbox.Begin, key, "x")
		c.External, c.IdempotencyWindow = span > 0, span
		return c.Key, w.expect(NoFailure, nil, message(c)).Inbox.Fence
	}
	process(NoFailure, "done")
	key, fence := begin("released", day)
	call(inbox.Call{Kind: inbox.Release, Key: key, Fence: fence, Reason: "timed out"})
	key, fence = begin("readmitted", 0)
	call(inbox.Call{Kind: inbox.Abandon, Key: key, Fence: fence, GiveUp: true, Reason: "no such account"})
	call(inbox.Call{Kind: inbox.Retry, Key: key, Fingerprint: "x"})

	everyConsumer := func(kind inbox.Kind) {
		w.expect(NoFailure, nil, &Command{Kind: Kind(kind), Inbox: &inbox.Call{Kind: kind}})
	}
	everyConsumer(inbox.PauseAll)
	process(full, "fourth")
	call(inbox.Call{Kind: inbox.Resume})
	process(NoFailure, "fourth")
	process(full, "over the quota")
	everyConsumer(inbox.ResumeAll)
	call(inbox.Call{Kind: inbox.Pause})
}
