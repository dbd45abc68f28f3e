package service_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/service"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// keyedWrite returns a write with an Idempotency-Key, as the HTTP API would send it. The write
// increments the key "n".
func keyedWrite(key, content string) *kvoncev1.ProcessKeyedRequest {
	op := &kvoncev1.Op{Kind: &kvoncev1.Op_Increment{Increment: &kvoncev1.Increment{Key: []byte("n"), Delta: 1}}}
	return &kvoncev1.ProcessKeyedRequest{Call: &kvoncev1.InboxCall{Consumer: []byte("\x00route"), MessageKey: []byte(key), Kind: &kvoncev1.InboxCall_Process{
		Process: &kvoncev1.Process{Delivery: &kvoncev1.Delivery{Fingerprint: []byte(content)}, Txn: &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{op}}, RecordFailed: true}}}}
}

// unregistered wraps a command in a request from an unregistered caller.
func unregistered(c *kvoncev1.Command) *kvoncev1.Request {
	return &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: c}}
}

// G1, G3: a write with an Idempotency-Key runs once and always gets the same response, no matter
// which nodes receive it. A user-created consumer with the same name as the write's consumer is in
// a separate namespace.
func TestG1KeyedWriteRunsOnce(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		c.Leader()
		c.WaitRecords()
		for i, m := range c.Nodes {
			out := m.Service.Process(t.Context(), keyedWrite("k", "x"))
			require.Equal(t, kvoncev1.Code_OK, out.Code, out.Message)
			require.EqualValues(t, 1, out.GetCommand().Ops[0].Number)
			require.Equal(t, i > 0, out.GetCommand().Inbox.Status == kvoncev1.InboxResult_DUPLICATE)
			require.Equal(t, kvoncev1.InboxResult_CONFLICT, m.Service.Process(t.Context(), keyedWrite("k", "y")).GetCommand().GetInbox().GetStatus())
			require.Equal(t, kvoncev1.Code_KEY_TOO_LONG, m.Service.Process(t.Context(), keyedWrite(strings.Repeat("k", 5000), "x")).Code)
			require.Equal(t, kvoncev1.Code_INVALID_ARGUMENT, m.Service.Process(t.Context(), &kvoncev1.ProcessKeyedRequest{}).Code)
		}
		l := c.Leader()
		out := l.Do(transport.Caller{}, unregistered(&kvoncev1.Command{Kind: &kvoncev1.Command_Inbox{Inbox: keyedWrite("k", "z").GetCall()}}))
		require.Equal(t, kvoncev1.InboxResult_PROCESSED, out.GetCommand().GetInbox().GetStatus())
		letters := l.Do(transport.Caller{}, &kvoncev1.Request{Kind: &kvoncev1.Request_Read{Read: &kvoncev1.Read{Kind: &kvoncev1.Read_Inbox{
			Inbox: &kvoncev1.InboxRead{Consumer: []byte("\x00route"), Kind: &kvoncev1.InboxRead_DeadLetters{DeadLetters: &kvoncev1.ListDeadLetters{}}}}}}})
		require.Equal(t, kvoncev1.Code_OK, letters.Code)
		require.Empty(t, letters.GetRead().GetInbox().DeadLetters)

		full := &kvoncev1.Command{Kind: &kvoncev1.Command_SetSettings{SetSettings: &kvoncev1.SetSettings{
			Settings: []*kvoncev1.SetSettings_Setting{{Name: "inbox_records", Value: 1}}}}}
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, unregistered(full)).Code)
		out = c.Nodes[0].Service.Process(t.Context(), keyedWrite("new", "x"))
		require.Equal(t, []any{kvoncev1.Code_INBOX_FULL, kvoncev1.Outcome_REFUSED}, []any{out.Code, out.Outcome}, "a retry may still take effect")
	})
}

// G4: once an attempt may have taken effect, the outcome stays unknown even if later attempts are
// rejected. Retrying with the same key resolves the outcome.
func TestG4KeyedWriteOutcomeStaysUnknownUntilRetried(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		n := l.Service
		require.Equal(t, kvoncev1.Code_OK, n.Process(t.Context(), keyedWrite("a", "x")).Code)
		c.Isolate(l)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		out := n.Process(ctx, keyedWrite("b", "x"))
		require.ErrorIs(t, l.Leads(), replica.ErrNotLeader, "the last attempts were rejected")
		require.Equal(t, []any{kvoncev1.Code_TIMEOUT, kvoncev1.Outcome_UNKNOWN}, []any{out.Code, out.Outcome}, out.Message)
		c.Heal(l)
		out = n.Process(t.Context(), keyedWrite("b", "x"))
		require.Equal(t, kvoncev1.Code_OK, out.Code, out.Message)
		require.EqualValues(t, 2, out.GetCommand().Ops[0].Number)
	})
}

// Requests with the same key are distinguished by their identity hash. The records of feature level 1
// hold the request's fingerprint instead, and their retries are matched against that.
func TestKeyedWriteMatchesRecordsOfFeatureLevel1(t *testing.T) {
	s, index := fsm.New(), uint64(0)
	apply := func(e *fsm.Entry) []fsm.Result {
		index++
		results, err := s.Apply(index, 1, e.Encode(nil))
		require.NoError(t, err)
		return results
	}
	apply(&fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemGenesis, Genesis: fsm.Genesis{Settings: fsm.DefaultSettings()}}}})
	command := func(key, fingerprint, identity string) []byte {
		r := keyedWrite(key, fingerprint)
		r.Identity = []byte(identity)
		command, err := service.IdempotentCommand(r, s)
		require.NoError(t, err)
		return command.Encode()
	}
	decide := func(command []byte) inbox.Status {
		results := apply(&fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemUnregistered, Command: command}}})
		a, err := fsm.DecodeResponse(results[0].Bytes)
		require.NoError(t, err)
		return a.Inbox.Status
	}
	send := func(key, fingerprint, identity string) inbox.Status {
		return decide(command(key, fingerprint, identity))
	}
	require.Equal(t, inbox.Processed, send("before", "f", ""), "level 1 stored no identity")
	apply(&fsm.Entry{NewLevel: fsm.MinServingLevel})
	require.Equal(t, inbox.Duplicate, send("before", "f", "if a"))
	require.Equal(t, inbox.Conflict, send("before", "g", "if b"))
	apply(&fsm.Entry{Time: 1})
	require.Equal(t, inbox.Processed, send("after", "f", "if a"))
	require.Equal(t, inbox.Duplicate, send("after", "g", "if a"), "the same request, encoded differently")
	require.Equal(t, inbox.Conflict, send("after", "f", "if b"))
	require.Equal(t, inbox.Duplicate, send("before", "f", "if a"), "the old record matches until it expires")
	require.Equal(t, inbox.Processed, send("ordinary", "f", "f"))
	require.Equal(t, inbox.Conflict, send("ordinary", "f", "f if a"), "the request has an additional precondition")
}
