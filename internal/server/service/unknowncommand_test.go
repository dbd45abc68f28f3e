package service_test

import (
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// futureValue is a value that no enum of the protocol has.
const futureValue = 99

// addFutureKind gives a message a kind that a later version of the protocol could define.
func addFutureKind(m proto.Message) {
	tag := protowire.AppendTag(nil, 1000, protowire.BytesType)
	m.ProtoReflect().SetUnknown(protowire.AppendBytes(tag, nil))
}

func requestOfCommand(c *kvoncev1.Command) *kvoncev1.Request {
	return &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: c}}
}

func requestOfTxn(txn *kvoncev1.Txn) *kvoncev1.Request {
	return requestOfCommand(&kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: txn}})
}

func requestOfCall(call *kvoncev1.InboxCall) *kvoncev1.Request {
	call.Consumer = []byte("c")
	call.MessageKey = []byte("m")
	return requestOfCommand(&kvoncev1.Command{Kind: &kvoncev1.Command_Inbox{Inbox: call}})
}

func requestOfBatchMessage(message *kvoncev1.BatchMessage) *kvoncev1.Request {
	message.MessageKey = []byte("m")
	batch := &kvoncev1.ProcessBatch{Consumer: []byte("c"), Messages: []*kvoncev1.BatchMessage{message}}
	return requestOfCommand(&kvoncev1.Command{Kind: &kvoncev1.Command_ProcessBatch{ProcessBatch: batch}})
}

func requestOfAccessChange(change *kvoncev1.AccessChange) *kvoncev1.Request {
	changes := &kvoncev1.ChangeAccess{Changes: []*kvoncev1.AccessChange{change}}
	return requestOfCommand(&kvoncev1.Command{Kind: &kvoncev1.Command_ChangeAccess{ChangeAccess: changes}})
}

func requestOfGrant(grant *kvoncev1.Grant) *kvoncev1.Request {
	role := &kvoncev1.Role{Name: "role", Grants: []*kvoncev1.Grant{grant}}
	return requestOfAccessChange(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetRole{SetRole: role}})
}

func requestOfRead(read *kvoncev1.Read) *kvoncev1.Request {
	return &kvoncev1.Request{Kind: &kvoncev1.Request_Read{Read: read}}
}

// kindlessRequest is a request with a part that has no kind.
type kindlessRequest struct {
	request *kvoncev1.Request
	part    proto.Message
}

// kindlessRequests returns requests by the name that their error gives to the part.
func kindlessRequests() map[string]kindlessRequest {
	var (
		request, command    = &kvoncev1.Request{}, &kvoncev1.Command{}
		op, opInBatch       = &kvoncev1.Op{}, &kvoncev1.Op{}
		call, message       = &kvoncev1.InboxCall{}, &kvoncev1.BatchMessage{}
		read, inboxRead     = &kvoncev1.Read{}, &kvoncev1.InboxRead{}
		change, conditional = &kvoncev1.AccessChange{}, &kvoncev1.IfVersion{Version: "1"}
		compare             = &kvoncev1.Compare{Key: []byte("k"), Relation: kvoncev1.Compare_EQUAL}
	)
	process := &kvoncev1.Process{Txn: &kvoncev1.Txn{ElseOps: []*kvoncev1.Op{opInBatch}}}
	conditionalCall := &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_IfVersion{IfVersion: conditional}}
	return map[string]kindlessRequest{
		"request":                  {request, request},
		"command":                  {requestOfCommand(command), command},
		"then_ops[0]":              {requestOfTxn(&kvoncev1.Txn{ThenOps: []*kvoncev1.Op{op}}), op},
		"compare.target":           {requestOfTxn(&kvoncev1.Txn{Compares: []*kvoncev1.Compare{compare}}), compare},
		"inbox call":               {requestOfCall(call), call},
		"the call in if_version":   {requestOfCall(conditionalCall), conditional},
		"messages[0]: call":        {requestOfBatchMessage(message), message},
		"messages[0]: else_ops[0]": {requestOfBatchMessage(&kvoncev1.BatchMessage{Process: process}), opInBatch},
		"access change":            {requestOfAccessChange(change), change},
		"read":                     {requestOfRead(read), read},
		"inbox read": {
			requestOfRead(&kvoncev1.Read{Kind: &kvoncev1.Read_Inbox{Inbox: inboxRead}}), inboxRead,
		},
	}
}

// requireRejectedByEveryNode sends a request to the leader, and through each follower.
func requireRejectedByEveryNode(t *testing.T, c *Cluster, r *kvoncev1.Request, code kvoncev1.Code, pattern string) {
	t.Helper()
	for _, n := range c.Nodes {
		out := n.Service.Call(t.Context(), proto.CloneOf(r))
		require.Regexp(t, pattern, out.GetMessage())
		require.Equal(t, code, out.GetCode(), out.GetMessage())
		require.Equal(t, kvoncev1.Outcome_REFUSED, out.GetOutcome(), out.GetMessage())
	}
}

func TestUnknownKindIsAnUnknownCommandAndMissingKindIsInvalid(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		c.WaitRecords()
		c.Settled(transport.Caller{}, Put("k", "v"))
		for name, kindless := range kindlessRequests() {
			subject := "^" + regexp.QuoteMeta(name)
			requireRejectedByEveryNode(t, c, kindless.request, kvoncev1.Code_INVALID_ARGUMENT, subject+" (is missing|must)")
			addFutureKind(kindless.part)
			requireRejectedByEveryNode(t, c, kindless.request, kvoncev1.Code_UNKNOWN_COMMAND, subject+" .*upgrade")
		}
	})
}

func TestUnknownValueIsAnUnknownCommand(t *testing.T) {
	compare := &kvoncev1.Compare{Key: []byte("k"), Relation: futureValue, Target: &kvoncev1.Compare_Number{}}
	resolve := &kvoncev1.InboxCall_Resolve{Resolve: &kvoncev1.Resolve{Verdict: futureValue}}
	requests := map[string]*kvoncev1.Request{
		"compare.relation": requestOfTxn(&kvoncev1.Txn{Compares: []*kvoncev1.Compare{compare}}),
		"verdict":          requestOfCall(&kvoncev1.InboxCall{Kind: resolve}),
		"grant.right":      requestOfGrant(&kvoncev1.Grant{Right: futureValue}),
		"grant.space":      requestOfGrant(&kvoncev1.Grant{Right: kvoncev1.Grant_READ, Space: futureValue}),
	}
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		c.WaitRecords()
		c.Settled(transport.Caller{}, Put("k", "v"))
		for name, request := range requests {
			requireRejectedByEveryNode(t, c, request, kvoncev1.Code_UNKNOWN_COMMAND, "^"+name+" .*upgrade")
		}
		frame := <-watchAs(t, c.Leader(), "", &kvoncev1.WatchRequest{Mode: futureValue})
		require.Equal(t, kvoncev1.Code_UNKNOWN_COMMAND, frame.GetError().GetCode())
	})
}

// Users type these names. After a lost attempt, UNKNOWN_COMMAND would make a labeled write wait for
// an upgrade that never comes.
func TestMisspelledSettingIsInvalid(t *testing.T) {
	settings := &kvoncev1.SetSettings{Settings: []*kvoncev1.SetSettings_Setting{{Name: "max_client"}}}
	request := requestOfCommand(&kvoncev1.Command{Kind: &kvoncev1.Command_SetSettings{SetSettings: settings}})
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		c.WaitRecords()
		c.Settled(transport.Caller{}, Put("k", "v"))
		requireRejectedByEveryNode(t, c, request, kvoncev1.Code_INVALID_ARGUMENT, `^setting "max_client" is unknown`)
	})
}
