package memcluster

import (
	"crypto/sha256"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Client is a registered client that holds only its identity. Tests choose the sequence numbers.
type Client struct{ transport.Caller }

// RegisterRequest returns a registration request and its verifier, which is derived from name.
func RegisterRequest(name string, ttlMs uint64) (*kvoncev1.Request, [32]byte) {
	v := sha256.Sum256([]byte(name))
	return &kvoncev1.Request{Kind: &kvoncev1.Request_Register{Register: &kvoncev1.Register{Verifier: v[:], Name: name, TtlMs: ttlMs}}}, v
}

// Register registers a client.
func Register(t testing.TB, m *Node, name string, ttlMs uint64) Client {
	t.Helper()
	r, v := RegisterRequest(name, ttlMs)
	out := m.Do(transport.Caller{}, r)
	require.Equal(t, kvoncev1.Code_OK, out.Code, out.Message)
	return Client{transport.Caller{ClientID: out.GetRegistered().ClientId, Verifier: v}}
}

// Increment returns an increment request with sequence number seq. The same arguments yield an
// identical request, which tests use as a retry.
func Increment(seq uint64, key string) *kvoncev1.Request { return IncrementFrom(seq, 1, key) }

// IncrementFrom is like Increment, but also sets the first outstanding sequence number.
func IncrementFrom(seq, first uint64, key string) *kvoncev1.Request {
	return &kvoncev1.Request{Kind: &kvoncev1.Request_Write{Write: &kvoncev1.Write{
		Sequence: seq, Progress: &kvoncev1.Progress{FirstOutstanding: first}, Salt: []byte("salt of it"),
		Command: &kvoncev1.Command{Kind: &kvoncev1.Command_Increment{Increment: &kvoncev1.Increment{Key: []byte(key), Delta: 1}}}}}}
}

// Keepalive returns a keepalive request that acknowledges all responses below the given sequence
// number.
func Keepalive(first uint64) *kvoncev1.Request {
	return &kvoncev1.Request{Kind: &kvoncev1.Request_Touch{Touch: &kvoncev1.Touch{Progress: &kvoncev1.Progress{FirstOutstanding: first}}}}
}

// Put returns a put request from an unregistered caller.
func Put(key, value string) *kvoncev1.Request {
	return &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: &kvoncev1.Command{Kind: &kvoncev1.Command_Put{
		Put: &kvoncev1.Put{Key: []byte(key), Value: []byte(value)}}}}}
}

// Get returns a linearizable read request.
func Get(key string) *kvoncev1.Request {
	return &kvoncev1.Request{Kind: &kvoncev1.Request_Read{Read: &kvoncev1.Read{Kind: &kvoncev1.Read_Get{Get: &kvoncev1.Get{Key: []byte(key)}}}}}
}

// Value performs a linearizable read of key. It returns "" if the key does not exist.
func Value(t testing.TB, m *Node, key string) string {
	t.Helper()
	out := m.Do(transport.Caller{}, Get(key))
	require.Equal(t, kvoncev1.Code_OK, out.Code, out.Message)
	if len(out.GetRead().Kvs) == 0 {
		return ""
	}
	return string(out.GetRead().Kvs[0].Value)
}

// SameResponse checks that the second response is a replay of the first, and that the two are
// identical except for their envelope fields (G3).
func SameResponse(t testing.TB, first, again *kvoncev1.Response) {
	t.Helper()
	require.Equal(t, kvoncev1.Code_OK, first.Code, first.Message)
	require.Equal(t, kvoncev1.Code_OK, again.Code, again.Message)
	require.True(t, again.Replayed)
	require.Equal(t, first.GetCommand().String(), again.GetCommand().String())
	require.Equal(t, []uint64{first.Index, first.Term}, []uint64{again.Index, again.Term})
}
