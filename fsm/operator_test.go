package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/registry"
)

func newOperatorWorld(t testing.TB, changes ...Change) *world {
	w := newWorld(t)
	w.apply(&Entry{NewLevel: operatorLevel})
	require.Equal(t, NoFailure, w.run(&Command{Kind: SetSettings, Changes: changes}).Failure)
	return w
}

// registerAs registers a new client of a user.
func (w *world) registerAs(user string, reserve uint64) Result {
	reg := registry.Registration{Verifier: verifierOf(1000 + w.s.index), User: user, Reserve: reserve}
	return w.apply(&Entry{Items: []Item{{Kind: ItemRegisterAs, Register: reg}}})[0]
}

// reload replaces the state with one that is loaded from its snapshot.
func (w *world) reload() {
	digest := w.s.Digest()
	w.s = restored(w.t, snapshotOf(w.t, w.s))
	require.Equal(w.t, digest, w.s.Digest())
}

func expire(ids ...uint64) *Command { return &Command{Kind: ExpireClients, Clients: ids} }

func TestClientSlotsAreCountedPerUserAndInTheReserve(t *testing.T) {
	w := newWorld(t, Change{MaxClients, 4})
	old := w.register(1)
	w.apply(&Entry{NewLevel: operatorLevel})
	w.run(&Command{Kind: SetSettings, Changes: []Change{{MaxClientsPerUser, 2}}})
	first := w.registerAs("anna", 0).Client
	require.Equal(t, "anna", first.User)
	w.registerAs("anna", 0)
	inReserve := w.registerAs("anna", 1).Client
	require.True(t, inReserve.Reserved)
	require.False(t, w.registerAs("bob", 1).Client.Reserved, "a reserved slot takes no ordinary one")
	unchanged := w.s.Copy()

	w.reload()
	require.Equal(t, registry.ClientsFull, w.registerAs("bob", 1).Code)
	w.run(expire(old))
	rejected := w.registerAs("anna", 1)
	require.Equal(t, registry.UserClientsFull, rejected.Code)
	require.EqualValues(t, 2, rejected.Limit)
	w.run(expire(inReserve.ID))
	require.Equal(t, registry.UserClientsFull, w.registerAs("anna", 0).Code)
	require.True(t, w.registerAs("anna", 1).Client.Reserved)
	w.run(expire(first.ID))
	require.NotNil(t, w.registerAs("anna", 0).Client)

	w.s = unchanged.Copy()
	w.s.Restore("test", ID{1})
	w.reload()
	require.False(t, w.registerAs("anna", 1).Client.Reserved, "a restore frees every slot")
	user, clients := unchanged.Registry().LargestUser()
	require.Equal(t, []any{"anna", uint64(2)}, []any{user, clients})
}

func TestExpiredClientLeavesATombstoneAndReleasesItsLock(t *testing.T) {
	w := newOperatorWorld(t, Change{RemovalsPerEntry, 2})
	holder, waiter, idle := w.newOwner(1, 60_000), w.newOwner(2, 60_000), w.newOwner(3, 60_000)
	held, next := holder.queue("job"), waiter.queue("job")
	revision := w.s.Revision()

	a := w.run(expire(999, holder.id, idle.id))
	require.Equal(t, []OpResult{{Deleted: 1, More: true}, {Deleted: 1}}, a.Ops)
	require.Equal(t, revision+1, a.Revision)
	require.Equal(t, a.Revision, w.s.Revision())
	require.Equal(t, []OpResult{{Deleted: 1}, {}}, w.run(expire(999, holder.id, idle.id)).Ops)
	w.reload()
	require.Equal(t, LockLost, w.writeThrough(held, "too late"))
	require.Equal(t, NoFailure, w.writeThrough(next, "v"))
	for seq, outcome := range []registry.Outcome{registry.Applied, registry.NotApplied} {
		r := w.request(1, holder.id, uint64(seq+1), 1, txnOf(join("job")))
		require.Equal(t, []any{registry.Expired, outcome}, []any{r.Code, r.Outcome})
	}
	require.Equal(t, InvalidCommand, responseOf(t, w.apply(waiter.entry(expire(waiter.id)))[0]).Failure)
	require.Equal(t, 1, w.s.Registry().Clients())
}

func TestRemediesRequireFeatureLevel4(t *testing.T) {
	w := newLevel3World(t, Change{InboxConsumers, 1})
	for _, c := range []*Command{expire(w.register(1)), {Kind: ResetClockMark}} {
		require.EqualValues(t, 4, c.Level())
		require.Equal(t, UnknownCommand, w.run(c).Failure)
	}
	require.Equal(t, UnknownCommand, responseOf(t, w.registerAs("anna", 1)).Failure)
	require.Equal(t, InvalidSetting, w.run(&Command{Kind: SetSettings, Changes: []Change{{MaxClientsPerUser, 1}}}).Failure)

	w.run(message(messageCall(inbox.Process, "m", "")))
	pause := message(inbox.Call{Kind: inbox.Pause, Key: inbox.Key{ConsumerKey: inbox.ConsumerKey{Name: "unseen"}}})
	require.Equal(t, InboxFailure+Failure(inbox.Full), w.run(pause).Failure)
	w.apply(&Entry{NewLevel: operatorLevel})
	require.Equal(t, NoFailure, w.run(pause).Failure)
}
