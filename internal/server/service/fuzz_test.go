package service

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Unless a command is rejected, the version that is decoded from the log requires the same
// permissions and feature level as the version that was authorized.
func FuzzCommand(f *testing.F) {
	key := []byte("k")
	txn := &kvoncev1.Txn{
		Compares: []*kvoncev1.Compare{{Key: key, Relation: kvoncev1.Compare_EQUAL, Target: &kvoncev1.Compare_Exists{Exists: true}}},
		ThenOps:  []*kvoncev1.Op{{Kind: &kvoncev1.Op_Range{Range: &kvoncev1.Range{Start: key, Limit: 5}}}},
		ElseOps:  []*kvoncev1.Op{{Kind: &kvoncev1.Op_Put{Put: &kvoncev1.Put{Key: key, Value: key, TtlMs: 5}}}},
	}
	for _, c := range []*kvoncev1.Command{
		{Kind: &kvoncev1.Command_Txn{Txn: txn}},
		{Kind: &kvoncev1.Command_DeleteRange{DeleteRange: &kvoncev1.DeleteRange{Start: key}}},
		{Kind: &kvoncev1.Command_IncrementWithMin{IncrementWithMin: &kvoncev1.IncrementWithMin{Key: key, Delta: -1}}},
		{Kind: &kvoncev1.Command_SetSettings{SetSettings: &kvoncev1.SetSettings{Settings: []*kvoncev1.SetSettings_Setting{{Name: "page_keys", Value: 5}}}}},
		{Kind: &kvoncev1.Command_ChangeAccess{ChangeAccess: &kvoncev1.ChangeAccess{Changes: []*kvoncev1.AccessChange{
			{Kind: &kvoncev1.AccessChange_SetRole{SetRole: &kvoncev1.Role{Name: "r", Grants: []*kvoncev1.Grant{{Right: kvoncev1.Grant_OPERATE}}}}}}}}},
		{Kind: &kvoncev1.Command_Inbox{Inbox: &kvoncev1.InboxCall{Consumer: key, MessageKey: key, Kind: &kvoncev1.InboxCall_Process{Process: &kvoncev1.Process{Txn: txn}}}}},
	} {
		b, err := proto.Marshal(c)
		require.NoError(f, err)
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		var m kvoncev1.Command
		if proto.Unmarshal(in, &m) != nil {
			return
		}
		authorized, b, err := encodeCommand(&m)
		if err != nil {
			return
		}
		logged, err := fsm.DecodeCommand(b)
		if err != nil { // The state machine also rejects a command that cannot be decoded.
			return
		}
		require.Equal(t, needsOf(&authorized), needsOf(&logged))
		require.Equal(t, authorized.Level(), logged.Level())
	})
}
