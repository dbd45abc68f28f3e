package engine

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/prototext"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// The default of isSheddable is silently wrong for a new key-value command. An operation that is
// not a member of Command is sent as a transaction.
func TestEveryCommandAndOperationDeclaresWhetherItIsSheddable(t *testing.T) {
	sheddable := map[string]bool{
		"put": true, "delete": true, "delete_range": true, "increment": true, "increment_with_min": true, "append": true,
		"txn": true, "get": true, "range": true, "join_lock": true, "check_lock": true, "put_keep_ttl": true,
		"refresh": true, "put_next": true, "process_batch": true,
		"put_ephemeral": false, "inbox": false, "import_items": false, "set_settings": false, "change_access": false,
		"expire_clients": false, "reset_clock_mark": false,
	}
	texts := map[string]string{}
	for ops, i := new(kvoncev1.Op).ProtoReflect().Descriptor().Fields(), 0; i < ops.Len(); i++ {
		texts[ops.Get(i).TextName()] = "txn {then_ops {" + ops.Get(i).TextName() + " {}}}"
	}
	for commands, i := new(kvoncev1.Command).ProtoReflect().Descriptor().Fields(), 0; i < commands.Len(); i++ {
		texts[commands.Get(i).TextName()] = commands.Get(i).TextName() + " {}"
	}
	got := map[string]bool{}
	for name, text := range texts {
		var c kvoncev1.Command
		require.NoError(t, prototext.Unmarshal([]byte(text), &c))
		got[name] = isSheddable(&c)
	}
	require.Equal(t, sheddable, got, `see "Add an operation" in docs/internals/changing.md`)
}

func TestOnlyBatchesOfUnorderedMessagesAreSheddable(t *testing.T) {
	sheddable := func(m *kvoncev1.BatchMessage) bool {
		return isSheddable(&kvoncev1.Command{Kind: &kvoncev1.Command_ProcessBatch{
			ProcessBatch: &kvoncev1.ProcessBatch{Messages: []*kvoncev1.BatchMessage{m}}}})
	}
	require.True(t, sheddable(&kvoncev1.BatchMessage{Begin: &kvoncev1.Begin{Delivery: &kvoncev1.Delivery{}}}))
	require.False(t, sheddable(&kvoncev1.BatchMessage{Begin: &kvoncev1.Begin{Delivery: &kvoncev1.Delivery{Entity: []byte("e")}}}))
	require.False(t, sheddable(&kvoncev1.BatchMessage{Complete: &kvoncev1.Complete{}}))
}
