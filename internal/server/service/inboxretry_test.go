package service_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/prototext"

	"github.com/kvonce/kvonce/fsm"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	mailMessage = `consumer: "mail" message_key: "m" `
	beginMail   = mailMessage + `begin {owner: "0123456789abcdef" external: true span_ms: 86400000}`
)

// inboxUser sends inbox requests, written in protobuf text format, as one user.
type inboxUser struct {
	t    *testing.T
	node *Node
	name string
}

func (u inboxUser) send(text string) *kvoncev1.Response {
	var r kvoncev1.Request
	require.NoError(u.t, prototext.Unmarshal([]byte(text), &r))
	return u.node.Service.Call(contextAs(u.t, u.name), &r)
}

func (u inboxUser) call(text string) *kvoncev1.Response {
	return u.send("unregistered {inbox {" + text + "}}")
}

func (u inboxUser) read(text string) *kvoncev1.Response { return u.send("read {inbox {" + text + "}}") }

func (u inboxUser) result(text string) *kvoncev1.InboxResult {
	out := u.call(text)
	require.Equal(u.t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
	return out.GetCommand().GetInbox()
}

func TestInboxStatsRequireAccessToAllConsumers(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := enableAuth(t, c)
		everything := &kvoncev1.Grant{Right: kvoncev1.Grant_READ, Space: kvoncev1.Grant_MESSAGES, Beginning: true}
		l.Service.Call(contextAs(t, "chief"), changes(user("auditor", everything)...))
		for _, query := range []string{`stats {}`, `consumer: "mail" stats {}`} {
			require.Equal(t, kvoncev1.Code_NOT_ALLOWED, inboxUser{t, l, "writer"}.read(query).GetCode(), query)
			require.Equal(t, kvoncev1.Code_OK, inboxUser{t, l, "operator"}.read(query).GetCode(), query)
			require.Equal(t, kvoncev1.Code_OK, inboxUser{t, l, "auditor"}.read(query).GetCode(), query)
		}
	})
}

func TestReleasedMessageKeepsItsFailure(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		c.WaitRecords()
		worker := inboxUser{t, c.Leader(), "writer"}
		grant := worker.result(beginMail)
		require.EqualValues(t, fsm.FeatureLevel, grant.GetFeatureLevel())
		require.EqualValues(t, 64<<10, grant.GetPayloadLimit())
		const release = mailMessage + `release {fence: 1 reason: "timeout"}`

		l := enableAuth(t, c)
		require.Equal(t, kvoncev1.Code_NOT_ALLOWED, inboxUser{t, l, "reader"}.call(release).GetCode())
		require.Equal(t, kvoncev1.InboxResult_ABANDONED, worker.result(release).GetStatus())
		record := worker.read(`consumer: "mail" message {message_key: "m"}`).GetRead().GetInbox().GetMessages()[0]
		require.Equal(t, []any{uint64(1), "timeout", true}, []any{record.Failures, record.LastError, record.MaybeSent})
		next := worker.result(beginMail)
		require.Equal(t, []any{uint64(1), true, grant.DownstreamKey}, []any{next.Failures, next.MaybeSent, next.DownstreamKey})
	})
}

func TestRetryAndPauseRequireOperatorAndAreAudited(t *testing.T) {
	withAuditLog(t, false, func(t *testing.T, c *Cluster, events func() []string) {
		l := enableAuth(t, c)
		worker, operator := inboxUser{t, l, "writer"}, inboxUser{t, c.Others(l)[0], "operator"}
		worker.result(beginMail)
		worker.result(mailMessage + `abandon {fence: 1 not_sent: true give_up: true}`)
		events()
		for call, event := range map[string]string{
			mailMessage + `retry {}`:     "inbox retry|mail m",
			`consumer: "mail" pause {}`:  "inbox pause|mail",
			`consumer: "mail" resume {}`: "inbox resume|mail",
			`pause {all: true}`:          "inbox pause-all|",
			`resume {all: true}`:         "inbox resume-all|",
		} {
			worker.call(call)
			operator.call(call)
			require.Equal(t, []string{
				"writer|10.0.0.7:999|" + event + "|REFUSED|NOT_ALLOWED|",
				"operator|10.0.0.7:999|" + event + "|APPLIED|OK|CHANGED",
			}, events())
		}
		require.True(t, worker.read(`consumer: "mail" dead_letters {}`).GetRead().GetInbox().GetDeadLetters()[0].GetRetried())
		require.Empty(t, l.Service.Waiting(t.Context(), 10), "a retried message needs no operator")
	})
}

// A paused consumer must be reported with a retryable code. A client would drop the message if it
// got INVALID_ARGUMENT.
func TestPausedConsumerReturnsRetryableCode(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		u := inboxUser{t, enableAuth(t, c), "chief"}
		u.result(`pause {all: true}`)
		out := u.call(beginMail)
		require.Equal(t, []any{kvoncev1.Code_INBOX_FULL, kvoncev1.Outcome_NOT_APPLIED, true}, []any{out.Code, out.Outcome, out.Paused})
		require.Contains(t, out.GetMessage(), "kvclient inbox resume")
		require.Zero(t, c.Nodes[0].Service.Stats().Deliveries.OverQuota, "a pause must not page an operator")

		u.result(`consumer: "mail" resume {}`)
		view := u.read(`consumers {}`).GetRead().GetInbox()
		require.True(t, view.GetAllPaused())
		require.False(t, view.GetConsumers()[0].GetPaused())
		u.result(beginMail)
		u.result(`consumer: "mail" pause {}`)
		require.True(t, u.read(`consumers {}`).GetRead().GetInbox().GetConsumers()[0].GetPaused())
	})
}

func TestErrorForTooLongLeaseIncludesSettingName(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		out := inboxUser{t, enableAuth(t, c), "writer"}.call(mailMessage + `begin {owner: "0123456789abcdef" lease_ms: 86400000}`)
		require.Equal(t, kvoncev1.Code_INVALID_COMMAND, out.GetCode())
		require.Contains(t, out.GetMessage(), "inbox_lease_max_ms=43200000")
	})
}

func TestPausedStateAndFailuresSurviveRestart(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		u := inboxUser{t, enableAuth(t, c), "chief"}
		u.result(beginMail)
		u.result(`pause {all: true}`)
		c.SnapshotAll(u.node)
		u.result(mailMessage + `release {fence: 1 reason: "timeout"}`) // This call comes after the snapshot, so it is stored only in the log.
		for _, m := range c.Nodes {
			c.Restart(m)
		}
		u.node = c.Leader()
		require.True(t, u.call(beginMail).GetPaused())
		u.result(`resume {all: true}`)
		grant := u.result(beginMail)
		require.Equal(t, []any{kvoncev1.InboxResult_GRANTED, uint64(1), true}, []any{grant.Status, grant.Failures, grant.MaybeSent})
	})
}
