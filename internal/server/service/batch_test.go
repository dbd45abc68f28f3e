package service_test

import (
	"runtime"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// batchRequest returns a batch whose messages m, n, o and so on each increment one of the keys.
func batchRequest(keys ...string) *kvoncev1.Request {
	var messages []*kvoncev1.BatchMessage
	for i, key := range keys {
		messages = append(messages, &kvoncev1.BatchMessage{MessageKey: []byte{'m' + byte(i)},
			Process: processRequest("", readingOps(key)["increment"]).GetUnregistered().GetInbox().GetProcess()})
	}
	return requestOfBatch(messages...)
}

func requestOfBatch(messages ...*kvoncev1.BatchMessage) *kvoncev1.Request {
	batch := &kvoncev1.ProcessBatch{Consumer: []byte("mail"), Messages: messages}
	return &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: &kvoncev1.Command{
		Kind: &kvoncev1.Command_ProcessBatch{ProcessBatch: batch}}}}
}

func TestBatchIsAuthorizedAuditedAndRedacted(t *testing.T) {
	withAuditLog(t, true, func(t *testing.T, c *Cluster, newEvents func() []string) {
		l := enableAuth(t, c)
		addOutsider(t, l)
		mustCall(t, l, "writer", Put("a/text", "text"))
		newEvents()
		call := func(r *kvoncev1.Request) *kvoncev1.Response {
			return c.Others(l)[0].Service.Call(contextAs(t, "writer"), r)
		}
		requireResponse(t, kvoncev1.Code_NOT_ALLOWED, kvoncev1.Outcome_REFUSED, call(batchRequest("a/n", "b/n")))
		call(batchRequest("a/n", "a/text"))
		require.Equal(t, []string{"writer|10.0.0.7:999|batch|mail|REFUSED|NOT_ALLOWED|",
			"writer|10.0.0.7:999|message|mail m a/n|APPLIED|OK|PROCESSED",
			"writer|10.0.0.7:999|message|mail n a/text|NOT_APPLIED|NOT_A_NUMBER|"}, newEvents())
		requireWithheld(t, mustCall(t, l, "outsider", batchRequest("b/n")).GetBatch()[0].Single(nil))

		undecodable := batchRequest("b/n", "a/n")
		txn := undecodable.GetUnregistered().GetProcessBatch().GetMessages()[0].GetProcess().GetTxn()
		txn.ThenOps = slices.Repeat(txn.ThenOps, 1<<16+1)
		responses := call(undecodable).GetBatch()
		requireResponse(t, kvoncev1.Code_INVALID_COMMAND, kvoncev1.Outcome_NOT_APPLIED, responses[0].Single(nil))
		requireResponse(t, kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED, responses[1].Single(nil))
	})
}

func TestBatchWithAHugeConsumerNameIsRejectedCheaply(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, c *Cluster, d *disks) {
		r := batchRequest(slices.Repeat([]string{"a"}, 1000)...)
		r.GetUnregistered().GetProcessBatch().Consumer = make([]byte, 4*mib)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		require.Equal(t, kvoncev1.Outcome_REFUSED, d.do(c.Leader(), transport.Caller{}, r).GetOutcome())
		runtime.ReadMemStats(&after)
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(2000*mib), "it reserved the name for each message")
	})
}

func TestFullDisksRejectAWholeBatch(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, c *Cluster, d *disks) {
		d.setFree(50*mib, c.Nodes...)
		requireResponse(t, kvoncev1.Code_INBOX_FULL, kvoncev1.Outcome_REFUSED, d.do(c.Leader(), transport.Caller{}, batchRequest("a", "b")))
		require.Zero(t, c.Leader().View().Inbox().Stats().Records)
	})
}

func TestStatusCountsEachSuccessfulMessageOfABatch(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, c *Cluster, _ *disks) {
		s := c.Leader().Service
		require.Equal(t, kvoncev1.Code_OK, s.Call(t.Context(), Put("text", "text")).GetCode())
		before := s.Describe().GetWriteCount()
		require.NotZero(t, before)
		out := s.Call(t.Context(), batchRequest("a", "b", "c", "text"))
		require.Equal(t, before+3, s.Describe().GetWriteCount(), "%v", out)
	})
}

func batchedBegin(message string) *kvoncev1.BatchMessage {
	return &kvoncev1.BatchMessage{MessageKey: []byte(message), Begin: &kvoncev1.Begin{Owner: []byte("0123456789abcdef")}}
}

// batchedComplete returns a call that increments a key, under the grant in a response.
func batchedComplete(message string, granted *kvoncev1.BatchResponse, key string) *kvoncev1.BatchMessage {
	return &kvoncev1.BatchMessage{MessageKey: []byte(message), Complete: &kvoncev1.Complete{
		Fence: granted.GetCommand().GetInbox().GetFence(), Result: []byte("receipt"),
		Txn: &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{readingOps(key)["increment"]}}}}
}

func TestBatchedLeasesAreAuthorizedAuditedAndRedacted(t *testing.T) {
	withAuditLog(t, true, func(t *testing.T, c *Cluster, newEvents func() []string) {
		c.WaitRecords()
		l := enableAuth(t, c)
		addOutsider(t, l)
		newEvents()
		call := func(m *kvoncev1.BatchMessage) *kvoncev1.Response {
			return c.Others(l)[0].Service.Call(contextAs(t, "writer"), requestOfBatch(m))
		}
		granted := call(batchedBegin("m")).GetBatch()[0]
		requireResponse(t, kvoncev1.Code_NOT_ALLOWED, kvoncev1.Outcome_REFUSED, call(batchedComplete("m", granted, "b/n")))
		call(batchedComplete("m", granted, "a/n"))
		require.Equal(t, []string{"writer|10.0.0.7:999|message|mail m|APPLIED|OK|GRANTED",
			"writer|10.0.0.7:999|batch|mail|REFUSED|NOT_ALLOWED|",
			"writer|10.0.0.7:999|message|mail m a/n|APPLIED|OK|PROCESSED"}, newEvents())
		requireWithheld(t, mustCall(t, l, "outsider", requestOfBatch(batchedBegin("m"))).GetBatch()[0].Single(nil))
	})
}

func TestFullDisksAcceptOnlyABatchOfCompletions(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, c *Cluster, d *disks) {
		c.WaitRecords()
		send := func(messages ...*kvoncev1.BatchMessage) *kvoncev1.Response {
			return d.do(c.Leader(), transport.Caller{}, requestOfBatch(messages...))
		}
		complete := batchedComplete("m", send(batchedBegin("m")).GetBatch()[0], "count")
		d.setFree(50*mib, c.Nodes...)
		requireResponse(t, kvoncev1.Code_INBOX_FULL, kvoncev1.Outcome_REFUSED, send(complete, batchedBegin("n")))
		requireResponse(t, kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED, send(complete))
		require.Equal(t, "1", Value(t, c.Leader(), "count"))
	})
}

func TestBatchedMessageNeedsExactlyOneCall(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, c *Cluster, d *disks) {
		both := batchedBegin("m")
		both.Process = &kvoncev1.Process{}
		for _, m := range []*kvoncev1.BatchMessage{both, {MessageKey: []byte("m")}} {
			out := d.do(c.Leader(), transport.Caller{}, requestOfBatch(m))
			requireResponse(t, kvoncev1.Code_INVALID_ARGUMENT, kvoncev1.Outcome_REFUSED, out)
		}
	})
}
