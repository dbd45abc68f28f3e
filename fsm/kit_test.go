package fsm

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/registry"
)

// world is a test harness that holds a state and the cluster time to use for the next entry.
type world struct {
	t    testing.TB
	s    *State
	time uint64
}

func newWorld(t testing.TB, changes ...Change) *world {
	return &world{t: t, s: newInitializedState(t, 0, changes...)}
}

// apply applies an entry stamped with the world's time.
func (w *world) apply(e *Entry) []Result {
	e.Time = w.time
	return mustApply(w.t, w.s, e)
}

// run runs an unregistered command.
func (w *world) run(c *Command) *Response {
	w.t.Helper()
	r := w.apply(&Entry{Items: []Item{{Kind: ItemUnregistered, Command: c.Encode()}}})
	return responseOf(w.t, r[0])
}

func responseOf(t testing.TB, r Result) *Response {
	t.Helper()
	a, err := DecodeResponse(r.Bytes)
	require.NoError(t, err)
	return a
}

func opCommand(o Op) *Command { return &Command{Kind: o.Kind, Op: o} }

// message builds a command from an inbox call and the operations of its transaction.
func message(c inbox.Call, then ...Op) *Command {
	if c.Name == "" {
		c.Name = "payments"
	}
	return &Command{Kind: Kind(c.Kind), Inbox: &c, Txn: Txn{Then: then}}
}

// messageCall builds an inbox call for the message with the given key. The content argument is used
// as the message's fingerprint.
func messageCall(kind inbox.Kind, key, content string) inbox.Call {
	c := inbox.Call{Kind: kind, Fingerprint: content}
	c.Message = key
	if kind == inbox.Begin {
		c.Owner[0] = 1
	}
	return c
}

func put(key, value string) Op { return Op{Kind: Put, Key: []byte(key), Value: []byte(value)} }

func increment(key string, delta int64) Op {
	return Op{Kind: Increment, Key: []byte(key), Delta: delta}
}

// value returns the value of key, or "-" if the key does not exist.
func (w *world) value(key string) string {
	kv, ok := w.s.Read([]byte(key))
	if !ok {
		return "-"
	}
	return string(kv.Value)
}

// register registers a client with verifier n and returns its ID.
func (w *world) register(n uint64) uint64 {
	w.t.Helper()
	r := w.apply(&Entry{Items: []Item{{Kind: ItemRegister, Register: registry.Registration{Verifier: verifierOf(n)}}}})
	require.NotNil(w.t, r[0].Client, "%+v", r[0])
	return r[0].Client.ID
}

// request sends one request of a client that was registered with verifier n.
func (w *world) request(n, id, seq, first uint64, c *Command) Result {
	w.t.Helper()
	return w.apply(&Entry{Items: []Item{{Kind: ItemGroup, Group: Group{Client: id, Verifier: verifierOf(n), Requests: []Request{{
		Seq: seq, Progress: registry.Progress{First: first}, Salt: []byte("saltsalt"), Command: c.Encode()}}}}}})[0]
}

// snapshotOf returns the bytes of a snapshot.
func snapshotOf(t testing.TB, s *State) []byte {
	t.Helper()
	var b bytes.Buffer
	require.NoError(t, s.WriteSnapshot(&b))
	return b.Bytes()
}

func restored(t testing.TB, snapshot []byte) *State {
	t.Helper()
	s, err := ReadSnapshot(bytes.NewReader(snapshot))
	require.NoError(t, err)
	return s
}
