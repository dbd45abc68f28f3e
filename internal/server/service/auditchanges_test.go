package service_test

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/prototext"

	"github.com/kvonce/kvonce/internal/server/audit"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// auditedNode is a one-node cluster with --audit-writes.
type auditedNode struct {
	*Node
	t    *testing.T
	file string
}

func withAuditedNode(t *testing.T, test func(t *testing.T, n auditedNode)) {
	file := filepath.Join(t.TempDir(), "audit.log")
	log := func(m *Node) {
		var err error
		m.Audit, err = audit.New(m.ID, audit.Options{File: file, Writes: true}, slog.New(slog.DiscardHandler))
		require.NoError(t, err)
	}
	Run(t, 1, log, func(t *testing.T, c *Cluster) {
		c.WaitRecords()
		leader := c.Leader()
		go leader.Audit.Run(t.Context())
		test(t, auditedNode{leader, t, file})
	})
}

// send runs an unregistered command, which is in the text format of protobuf.
func (n auditedNode) send(command string) {
	parsed := &kvoncev1.Command{}
	require.NoError(n.t, prototext.Unmarshal([]byte(command), parsed))
	n.Do(transport.Caller{}, unregistered(parsed))
}

// newEvents returns the events since its last call, without the fields that describe the caller.
func (n auditedNode) newEvents() string {
	synctest.Wait()
	text, err := os.ReadFile(n.file)
	require.NoError(n.t, err)
	require.NoError(n.t, os.Truncate(n.file, 0))
	events := []map[string]any{}
	for line := range strings.Lines(string(text)) {
		var event map[string]any
		require.NoError(n.t, json.Unmarshal([]byte(line), &event))
		for _, field := range []string{"time", "node", "user", "address", "code"} {
			delete(event, field)
		}
		events = append(events, event)
	}
	text, err = json.Marshal(events)
	require.NoError(n.t, err)
	return string(text)
}

const (
	putA       = `{put {key: "a" value: "1"}}`
	putB       = `{put {key: "b" value: "1"}}`
	failedTest = `compares {key: "missing" relation: EQUAL exists: true}`
)

func TestAuditLogOmitsCommandsThatChangeNothing(t *testing.T) {
	withAuditedNode(t, func(t *testing.T, n auditedNode) {
		for _, command := range []string{
			`txn {` + failedTest + ` then_ops ` + putA + `}`,
			`txn {then_ops {get {key: "a"}}}`,
			`delete {key: "missing"}`,
			`delete_range {start: "a" end: "b"}`,
			`txn {then_ops {refresh {key: "missing" ttl_ms: 1000}}}`,
		} {
			n.send(command)
			require.JSONEq(t, `[]`, n.newEvents(), command)
		}
	})
}

func TestAuditLogDescribesEachChange(t *testing.T) {
	withAuditedNode(t, func(t *testing.T, n auditedNode) {
		for _, step := range []struct{ command, want string }{
			{`put {key: "a" value: "1"}`, `"about": ["a"], "revision": 1, "changes": [{"kind": "put", "key": "a"}]`},
			{`txn {then_ops {refresh {key: "a" ttl_ms: 60000}}}`,
				`"about": ["a"], "revision": 1, "changes": [{"kind": "refresh", "key": "a"}]`},
			{`delete {key: "a"}`, `"about": ["a"], "revision": 2, "changes": [{"kind": "delete", "key": "a"}]`},
			{`txn {` + failedTest + ` then_ops ` + putA + ` else_ops {get {key: "a"}} else_ops {append {key: "b" suffix: "x"}}}`,
				`"about": ["a", "b", "missing"], "revision": 3, "changes": [{"kind": "append", "key": "b"}]`},
			{`delete_range {start: "a" end: "c"}`,
				`"about": ["a..c"], "revision": 4, "changes": [{"kind": "delete_range", "key": "a..c"}]`},
			{`txn {then_ops {put_next {prefix: "log/"}}}`,
				`"about": ["log/..log0"], "revision": 5, "changes": [{"kind": "put", "key": "log/00000000000000000005-00000"}]`},
		} {
			n.send(step.command)
			require.JSONEq(t, `[{"action": "write", "outcome": "APPLIED", `+step.want+`}]`, n.newEvents(), step.command)
		}
	})
}

func TestAuditLogNamesTheClient(t *testing.T) {
	withAuditedNode(t, func(t *testing.T, n auditedNode) {
		client := Register(t, n.Node, "worker", 0)
		event := fmt.Sprintf(`"action": "write", "about": ["n"], "outcome": "APPLIED", "client_id": %d, "revision": 1,
			"changes": [{"kind": "increment", "key": "n"}]`, client.ClientID)
		n.Do(client.Caller, Increment(1, "n"))
		require.JSONEq(t, `[{`+event+`}]`, n.newEvents())
		n.Do(client.Caller, Increment(1, "n"))
		require.JSONEq(t, `[{`+event+`, "replayed": true}]`, n.newEvents())

		// Without the client's secret, the ID is only the caller's claim.
		n.Do(transport.Caller{ClientID: client.ClientID}, Increment(2, "n"))
		require.NotContains(t, n.newEvents(), "client_id")
	})
}

func TestAuditLogDescribesOnlyTheChangesOfAProcessedMessage(t *testing.T) {
	withAuditedNode(t, func(t *testing.T, n auditedNode) {
		for _, step := range []struct{ key, process, want string }{
			{"1", `txn {then_ops ` + putA + `}`,
				`"about": ["mail", "1", "a"], "status": "PROCESSED", "revision": 1, "changes": [{"kind": "put", "key": "a"}]`},
			{"1", `txn {then_ops ` + putA + `}`, `"about": ["mail", "1", "a"], "status": "DUPLICATE"`},
			{"2", `txn {` + failedTest + ` else_ops ` + putB + `}`,
				`"about": ["mail", "2", "b", "missing"], "status": "COMPARE_FAILED"`},
			{"3", `else_branch: true txn {then_ops ` + putB + `}`,
				`"about": ["mail", "3", "b"], "status": "PROCESSED", "revision": 2, "changes": [{"kind": "put", "key": "b"}]`},
		} {
			n.send(fmt.Sprintf(`inbox {consumer: "mail" message_key: %q process {%s}}`, step.key, step.process))
			require.JSONEq(t, `[{"action": "message", "outcome": "APPLIED", `+step.want+`}]`, n.newEvents(), step.process)
		}
	})
}

func TestAuditLogGivesEachMessageOfABatchItsRevision(t *testing.T) {
	withAuditedNode(t, func(t *testing.T, n auditedNode) {
		n.send(`process_batch {consumer: "mail"
			messages {message_key: "1" process {txn {then_ops ` + putA + `}}}
			messages {message_key: "2" process {txn {then_ops ` + putB + `}}}}`)
		const processed = `"action": "message", "outcome": "APPLIED", "status": "PROCESSED"`
		require.JSONEq(t, `[
			{`+processed+`, "about": ["mail", "1", "a"], "revision": 1, "changes": [{"kind": "put", "key": "a"}]},
			{`+processed+`, "about": ["mail", "2", "b"], "revision": 2, "changes": [{"kind": "put", "key": "b"}]}]`, n.newEvents())
	})
}
