package engine

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// The first encoder is the connection's, and the second the journal's.
func TestOpaqueCommandIsACopyWithTheSameEncoding(t *testing.T) {
	result := []byte("result")
	pb := &kvoncev1.Command{Kind: &kvoncev1.Command_Inbox{Inbox: &kvoncev1.InboxCall{MessageKey: []byte("key"),
		Kind: &kvoncev1.InboxCall_Process{Process: &kvoncev1.Process{Result: result}}}}}
	want := proto.CloneOf(pb)
	first := newCommand(kindWrite, Command{Proto: pb, Opaque: true})
	clear(result)
	first.identity = &identity{}
	for _, c := range []*call{first, first.newResend()} {
		require.Equal(t, frameOverhead+want.SizeVT(), c.size)
		for _, encode := range []func() ([]byte, error){c.command.MarshalVT, func() ([]byte, error) { return proto.Marshal(c.command) }} {
			encoded, err := encode()
			require.NoError(t, err)
			got := new(kvoncev1.Command)
			require.NoError(t, got.UnmarshalVT(encoded))
			require.True(t, proto.Equal(want, got), "%v", got)
		}
	}
}
