package fsm

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

func refresh(key string, ttl uint64) Op { return Op{Kind: Refresh, Key: []byte(key), TTL: ttl} }

func putKeepTTL(key, value string) Op {
	return Op{Kind: PutKeepTTL, Key: []byte(key), Value: []byte(value)}
}

// worldWithSession returns a world in which the key "s" has the value "1" and expires in 1 s.
func worldWithSession(t *testing.T, level uint64) *world {
	w := worldAt(t, level)
	w.run(opCommand(Op{Kind: Put, Key: []byte("s"), Value: []byte("1"), TTL: second}))
	return w
}

func (w *world) read(key string) KeyValue {
	kv, _ := w.s.Read([]byte(key))
	return kv
}

// lastEvents returns the events of the last entry, as "TYPE KEY".
func (w *world) lastEvents() (events []string) {
	names := map[EventType]string{EventPut: "put", EventDelete: "delete", EventExpire: "expire"}
	for _, m := range w.s.Mutations() {
		for e := range m.Events {
			events = append(events, names[e.Type]+" "+e.Key())
		}
	}
	return events
}

func TestKeepTTLAndRefreshRequireFeatureLevel7(t *testing.T) {
	for _, op := range []Op{refresh("s", hour), putKeepTTL("s", "2")} {
		w := worldWithSession(t, 6)
		before := w.read("s")
		for _, c := range []*Command{opCommand(op), txn(nil, op), message(messageCall(inbox.Process, "m", "x"), op)} {
			require.EqualValues(t, 7, c.Level())
			require.Equal(t, UnknownCommand, w.run(c).Failure)
		}
		require.Equal(t, before, w.read("s"))
	}
}

func TestPutKeepTTLNeverOutlivesItsKey(t *testing.T) {
	w := worldWithSession(t, refreshLevel)
	w.time += 600
	op := putKeepTTL("s", "2")
	op.Previous = true
	a := w.run(txn(nil, op))
	require.Equal(t, "1", string(a.Ops[0].Keys[0].Value))
	want := KeyValue{Key: []byte("s"), Value: []byte("2"), CreateRevision: 1, ModRevision: 2, Version: 2, TTL: 400}
	require.Equal(t, want, w.read("s"))
	require.Equal(t, []string{"put s"}, w.lastEvents())

	w.time += 400 // The key has expired, but is removed only after the command.
	for _, key := range []string{"s", "missing"} {
		require.Equal(t, KeyNotFound, w.run(txn(nil, put("other", "x"), putKeepTTL(key, "3"))).Failure)
		require.Zero(t, w.s.Keys())
	}
}

func TestRefreshChangesOnlyTheExpiry(t *testing.T) {
	w := worldWithSession(t, refreshLevel)
	w.run(opCommand(put("permanent", "x")))
	w.time += 600
	for _, key := range []string{"s", "permanent"} {
		for _, ttl := range []uint64{hour, 300} {
			want, digest := w.read(key), w.s.keys.keys.Sum()
			want.TTL = ttl
			a := w.run(txn(nil, refresh(key, ttl), refresh("missing", ttl)))
			require.Equal(t, &Response{Revision: 2, Succeeded: true, Ops: []OpResult{{Number: 1}, {}}}, a)
			require.Equal(t, want, w.read(key))
			require.EqualValues(t, 2, w.s.Revision())
			require.Empty(t, w.s.Mutations())
			require.NotEqual(t, digest, w.s.keys.keys.Sum())
		}
	}
	w.s = restored(t, snapshotOf(t, w.s))
	w.time += 300
	require.Zero(t, w.run(txn(nil, refresh("s", hour))).Ops[0].Number, "an expired key stays expired")
	require.Equal(t, []string{"expire permanent", "expire s"}, w.lastEvents())
}

func TestRefreshWithOtherChanges(t *testing.T) {
	renew, remove := refresh("s", hour), Op{Kind: Delete, Key: []byte("s")}
	for name, c := range map[string]struct {
		ops    []Op
		events []string
		ttl    uint64
	}{
		"then a put":          {[]Op{renew, put("s", "2")}, []string{"put s"}, 0},
		"then keep_ttl":       {[]Op{renew, putKeepTTL("s", "2")}, []string{"put s"}, hour},
		"after a put":         {[]Op{put("s", "2"), renew}, []string{"put s"}, hour},
		"apart from a put":    {[]Op{put("s", "2"), put("t", ""), renew}, []string{"put s", "put t"}, hour},
		"and another key":     {[]Op{renew, put("t", ""), renew}, []string{"put t"}, hour},
		"then a delete":       {[]Op{renew, remove}, []string{"delete s"}, 0},
		"after a delete":      {[]Op{remove, renew}, []string{"delete s"}, 0},
		"then a range delete": {[]Op{renew, {Kind: DeleteRange}}, []string{"delete s"}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			w := worldWithSession(t, refreshLevel)
			before := w.s.keys.keys.Sum()
			require.Equal(t, KeyNotFound, w.run(txn(nil, append(c.ops, putKeepTTL("missing", ""))...)).Failure)
			require.Equal(t, before, w.s.keys.keys.Sum(), "a failed transaction is undone")

			require.EqualValues(t, 2, w.run(txn(nil, c.ops...)).Revision)
			require.EqualValues(t, 2, w.s.Revision())
			require.Equal(t, c.events, w.lastEvents())
			require.Equal(t, c.ttl, w.read("s").TTL)
		})
	}
}

func TestReplayDoesNotRepeatARefresh(t *testing.T) {
	w := worldWithSession(t, refreshLevel)
	id, renew := w.register(1), refresh("s", 5*second)
	delivery := message(messageCall(inbox.Process, "m", "x"), renew)
	for _, send := range []func(){
		func() { w.request(1, id, 1, 1, txn(nil, renew)) },
		func() { w.run(delivery) },
		func() { w.run(batchOf(message(messageCall(inbox.Process, "n", "x"), renew))) },
	} {
		send()
		w.time += 100
		send()
		require.EqualValues(t, 5*second-100, w.read("s").TTL)
		require.EqualValues(t, 1, w.s.Revision())
	}
}

func TestOwnedKeysKeepTheirOwnerAndCannotBeRefreshed(t *testing.T) {
	w := worldAt(t, refreshLevel, Change{ClientTTL, MaxLockTTL})
	id := w.register(1)
	w.request(1, id, 1, 1, txn(nil, Op{Kind: PutEphemeral, Key: []byte("e")}, join("job")))
	for _, key := range []string{"e", lockKey("job", 1)} {
		require.Equal(t, failed(InvalidCommand, 0, DetailRefreshOwned), w.run(txn(nil, refresh(key, hour))))
		require.Equal(t, NoFailure, w.run(txn(nil, putKeepTTL(key, "v"))).Failure)
		require.Equal(t, id, w.s.keys.keys.Get(key).owner())
	}
}

func TestRefreshNeedsAValidTTL(t *testing.T) {
	w := worldWithSession(t, refreshLevel)
	for _, ttl := range []uint64{0, maxKeyTTL + 1} {
		require.Equal(t, InvalidCommand, w.run(txn(nil, refresh("s", ttl))).Failure)
	}
	require.EqualValues(t, second, w.read("s").TTL)
}

func TestReadReverse(t *testing.T) {
	w := newWorld(t, Change{RemovalsPerEntry, 1})
	for _, key := range []string{"a", "b", "d", "e"} {
		w.run(opCommand(put(key, "v")))
	}
	w.run(txn(nil, Op{Kind: Put, Key: []byte("c1"), TTL: 1}, Op{Kind: Put, Key: []byte("c2"), TTL: 1}))
	w.time++
	w.apply(&Entry{}) // c2 has expired, but is still stored
	read := func(start, end string, limit uint64, keysOnly bool) (text string) {
		page, more := w.s.ReadReverse([]byte(start), []byte(end), limit, keysOnly)
		for _, kv := range page {
			text += fmt.Sprintf("%s=%s ", kv.Key, kv.Value)
		}
		return text + fmt.Sprint(more)
	}
	require.Equal(t, "e=v d=v b=v a=v false", read("", "", 0, false))
	require.Equal(t, "d= b= false", read("b", "e", 2, true))
	require.Equal(t, "d=v true", read("b", "e", 1, false))
	require.Equal(t, "false", read("e", "b", 0, false))
}
