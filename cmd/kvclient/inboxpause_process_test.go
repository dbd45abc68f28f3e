package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// inboxUser sends requests to a node with one user's token, through either kvclient or HTTP.
type inboxUser struct {
	*binary
	address, token string
}

func newInboxUser(t *testing.T, c *localcluster.Cluster, token string) *inboxUser {
	b := newBinary(t, c)
	b.env = []string{"KVCLIENT_TOKEN=" + token}
	return &inboxUser{b, c.Nodes()[0].HTTPAddress(), token}
}

func (u *inboxUser) cli(code int, command string) result {
	u.t.Helper()
	r := u.run("", strings.Fields(command)...)
	require.Equal(u.t, code, r.code, "%s: %s", command, r.stderr)
	return r
}

func (u *inboxUser) request(status int, method, path, body string) string {
	u.t.Helper()
	r, err := http.NewRequestWithContext(u.t.Context(), method, "http://"+u.address+path, strings.NewReader(body))
	require.NoError(u.t, err)
	if u.token != "" {
		r.Header.Set("Authorization", "Bearer "+u.token)
	}
	r.Close = true
	response, err := http.DefaultClient.Do(r)
	require.NoError(u.t, err)
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	require.NoError(u.t, err)
	require.Equal(u.t, status, response.StatusCode, "%s: %s", path, content)
	return string(content)
}

func (u *inboxUser) get(path string) string {
	u.t.Helper()
	return u.request(http.StatusOK, http.MethodGet, path, "")
}

func (u *inboxUser) post(status int, call, format string, args ...any) (response map[string]any) {
	u.t.Helper()
	content := u.request(status, http.MethodPost, "/v1/inbox/"+call, fmt.Sprintf(format, args...))
	require.NoError(u.t, json.Unmarshal([]byte(content), &response))
	return response
}

func (u *inboxUser) awaitMetric(line string) {
	u.t.Helper()
	deadline := time.Now().Add(clustertest.ReadyTimeout)
	for !strings.Contains(u.get("/metrics"), "\nkvonce_"+line+"\n") {
		require.True(u.t, time.Now().Before(deadline), "missing metric %s", line)
		time.Sleep(50 * time.Millisecond)
	}
}

// inboxUsers holds a single-node cluster with authentication enabled, and the users that call it.
type inboxUsers struct {
	cluster                                    *localcluster.Cluster
	anonymous, root, operator, monitor, worker *inboxUser
}

func startInboxUsers(t *testing.T) inboxUsers {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{Nodes: 1})
	anonymous := newInboxUser(t, c, "")
	root := newInboxUser(t, c, strings.TrimSpace(anonymous.cli(exitOK, "auth enable").stdout))
	create := func(name, permission string) *inboxUser {
		root.cli(exitOK, "role set "+name+" "+permission)
		root.cli(exitOK, "user set "+name+" "+name)
		return newInboxUser(t, c, strings.TrimSpace(root.cli(exitOK, "token create "+name).stdout))
	}
	return inboxUsers{c, anonymous, root,
		create("oncall", "--operate"), create("prometheus", "--monitor"), create("shop", "--write-messages=*")}
}

func (u inboxUsers) restart(t *testing.T) {
	require.NoError(t, u.cluster.Nodes()[0].Restart(t.Context()))
	clustertest.WaitReady(t, u.cluster)
}

func TestPauseAndResume(t *testing.T) {
	u := startInboxUsers(t)
	grant := u.worker.post(200, "begin/payments/1", `{"owner":"a"}`)
	u.worker.cli(exitNotAllowed, "inbox pause payments")
	require.Equal(t, result{exitOK, "OK\n", ""}, u.operator.cli(exitOK, "inbox pause payments"))
	u.restart(t)

	require.Contains(t, u.worker.post(503, "process/payments/2", "{}")["detail"], "paused")
	u.worker.post(200, "complete/payments/1", `{"fence":%v}`, grant["fence"])
	u.worker.post(200, "process/mail/1", "{}")
	u.worker.post(403, "resume/payments", "")
	u.monitor.post(403, "resume-all", "")
	require.Contains(t, u.monitor.cli(exitOK, "status").stdout, "some consumers are paused")
	listed := u.operator.cli(exitOK, "inbox consumers")
	require.Equal(t, "kvclient: consumer payments is paused\n", listed.stderr)
	require.Len(t, strings.Fields(listed.stdout), 2*6, "plain output keeps its released columns")
	require.Regexp(t, `PAUSED .*\nmail .*s +false .*\npayments .*s +true .*\n`, u.operator.cli(exitOK, "inbox consumers -o table").stdout)
	require.Contains(t, u.operator.get("/v1/inbox/consumer/payments"), `"paused":true`)
	u.monitor.awaitMetric(`consumer_paused{consumer="payments"} 1`)
	u.anonymous.awaitMetric("inbox_paused 1")

	u.operator.post(200, "pause-all", "")
	require.Contains(t, u.operator.get("/v1/inbox/stats"), `"all_paused":true`)
	require.Contains(t, u.operator.cli(exitOK, "inbox consumers").stderr, "all consumers are paused")
	require.Contains(t, u.operator.cli(exitOK, "inbox resume paymnts").stderr, "check the name")
	u.operator.post(200, "resume/payments", "")
	u.worker.post(200, "process/payments/2", "{}")
	u.worker.post(503, "begin/new/1", `{"owner":"a"}`)
	u.operator.cli(exitOK, "inbox resume --all")
	u.worker.post(200, "begin/new/1", `{"owner":"a"}`)
	require.NotContains(t, u.monitor.cli(exitOK, "status").stdout, "paused")
	u.anonymous.awaitMetric("inbox_paused 0")
}

func TestMessageShowsFailuresAfterWorkerReleasesIt(t *testing.T) {
	u := startInboxUsers(t)
	const begin = `{"owner":%q,"external":true,"span_ms":86400000}`
	first := u.worker.post(200, "begin/payments/1", begin, "a")
	u.worker.post(200, "release/payments/1", `{"fence":%v,"reason":"bank timed out"}`, first["fence"])
	u.restart(t)

	second := u.worker.post(200, "begin/payments/1", begin, "b")
	require.Subset(t, second, map[string]any{"downstream_key": first["downstream_key"], "failures": 1.0, "maybe_sent": true})
	require.Subset(t, u.operator.runInboxJSON("get", "payments", "1"),
		map[string]any{"attempts": 2.0, "failures": 1.0, "last_error": "bank timed out", "maybe_sent": true})
	require.Contains(t, u.operator.get("/v1/inbox/message/payments/1"), `"last_error":"bank timed out"`)

	u.worker.post(200, "process/%ff/1", "{}")
	u.monitor.awaitMetric(`consumer_pending{consumer="\"\\xff\""} 0`)
	u.monitor.awaitMetric(`consumer_failing{consumer="payments"} 1`)
	u.monitor.awaitMetric(`consumer_calls_total{consumer="payments",status="granted"} 1`)
	for _, caller := range []*inboxUser{u.anonymous, u.worker} {
		caller.awaitMetric(`consumer_failing{consumer="(other)"} 1`)
		require.NotContains(t, caller.get("/metrics"), "payments")
	}
}

func TestInboxRetryCommandReadmitsRejectedMessage(t *testing.T) {
	u := startInboxUsers(t)
	u.root.cli(exitOK, "settings set inbox_payload_bytes=128KiB")
	body := strings.Repeat("x", 200<<10)
	for _, key := range []string{"1", "2", "3"} {
		grant := u.worker.post(200, "begin/payments/"+key, `{"owner":"a","body":%q}`, body)
		u.worker.post(200, "abandon/payments/"+key, `{"fence":%v,"give_up":true,"reason":"bug","body":%q}`, grant["fence"], body)
	}
	letter := u.operator.runInboxJSON("dead-letter", "payments", "1")
	require.Equal(t, 128<<10, len(letter["payload"].(string)), "inbox_payload_bytes applies over HTTP")
	u.worker.post(422, "process/payments/1", `{"body":"a conflict adds a second dead letter"}`)
	u.worker.post(409, "process/payments/1", `{"body":%q}`, body)

	u.worker.cli(exitNotAllowed, "inbox retry payments 1")
	require.Contains(t, u.operator.cli(exitOK, "inbox retry payments 1").stderr, "now replay the message")
	u.operator.post(200, "retry/payments/2", `{"fingerprint":%q}`, letter["fingerprint"])
	u.restart(t)
	require.Equal(t, true, u.operator.runInboxJSON("dead-letter", "payments", "2")["retried"])
	u.operator.cli(exitRejected, "inbox redrive payments 2 --as 2b")
	for _, key := range []string{"1", "2"} {
		for _, status := range []string{"processed", "duplicate"} {
			require.Equal(t, status, u.worker.post(200, "process/payments/"+key, `{"body":%q}`, body)["status"])
		}
	}
	// The only remaining dead letter is a conflict, which cannot be retried.
	u.operator.cli(exitRejected, "inbox retry payments 1")
	u.operator.cli(exitNotFound, "inbox retry payments 2")
	u.operator.runInboxJSON("redrive", "payments", "3", "--as", "3b")
	u.operator.cli(exitRejected, "inbox retry payments 3")
}
