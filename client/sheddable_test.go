package client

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
