package main

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/bench/breadth/protocol"
)

// staleStore accepts puts, but always has one key with an old value.
type staleStore struct{ store }

func (staleStore) put(context.Context, string, []byte) error   { return nil }
func (staleStore) get(context.Context, string) ([]byte, error) { return []byte("old"), nil }
func (staleStore) list(context.Context, string) (int, error)   { return 1, nil }

func TestAWrongResultFailsTheCall(t *testing.T) {
	for call, want := range map[protocol.Call]string{
		protocol.Get:         `got the value "old", but expected "new"`,
		protocol.GetAfterPut: `got the value "old"`,
		protocol.List:        "found 1 keys, but expected 2",
	} {
		c := caller{Job: protocol.Job{Call: call, Count: 2}, store: staleStore{}, value: []byte("new")}
		_, err := c.call(t.Context())
		require.ErrorContains(t, err, want)
	}
}
