//go:build unix

package main

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

// feature is a transaction that needs feature level 8, in Go and as JSON.
type feature struct {
	name string
	add  func(*client.Txn) *client.Txn
	json string
}

var featuresOfLevel8 = []feature{
	{"put_next", func(t *client.Txn) *client.Txn { return t.Then(client.OpPutNext("log/", nil)) },
		`{"then": [{"put_next": {"prefix": "log/", "value": ""}}]}`},
	{"relations", func(t *client.Txn) *client.Txn {
		return t.If(client.Number("n").GreaterOrEqual(0), client.Version("n").LessOrEqual(0))
	}, `{"compare": [{"key": "n", "op": ">=", "number": 0}, {"key": "n", "op": "<=", "version": 0}]}`},
}

const upgradeAdvice = "(?s)UNKNOWN_COMMAND.*upgrade"

// expectation describes the cluster that a caller meets.
type expectation struct {
	rejected bool // the cluster is below the feature's level
}

func (e expectation) check(t *testing.T, way string, err error) {
	t.Helper()
	if !e.rejected {
		assert.NoError(t, err, way)
		return
	}
	assert.Regexp(t, upgradeAdvice, fmt.Sprint(err), way)
	assert.Equal(t, client.NotApplied, client.OutcomeOf(err), way)
}

// caller uses a feature through one node. Its labels, keys and journals are the same each time.
type caller struct {
	hosts
	feature
	node int
	name string
}

func (c *caller) callInEveryWay(t *testing.T, want expectation) {
	c.write(t, want)
	c.write(t, want, client.WithOrdered())
	c.writeWithLabel(t, want)
	c.consume(t, want)
	c.post(t, want)
	c.runKvclient(t, want)
}

func (c *caller) write(t *testing.T, want expectation, options ...client.Option) {
	ctx, kv := t.Context(), c.open(c.node, options...)
	_, err := c.add(kv.Txn()).Commit(ctx)
	want.check(t, "registered", err)
	_, err = c.add(kv.Unregistered().Txn()).Commit(ctx)
	want.check(t, "unregistered", err)
	c.failAndClose(t, want, kv)
}

// failAndClose shows that the client still writes. The cluster stores the failure, whose encoding
// must not change below level 8.
func (c *caller) failAndClose(t *testing.T, want expectation, kv *client.Client) {
	ctx, cancel := context.WithTimeout(t.Context(), clustertest.ReadyTimeout)
	defer cancel()
	_, err := kv.IncrementWithMin(ctx, "empty", -1, 0)
	require.ErrorIs(t, err, client.ErrBelowMin)
	failure, _ := errors.AsType[*client.Error](err)
	assert.Equal(t, want.rejected, failure.Key == "", "the failure's key is %q", failure.Key)
	require.NoError(t, kv.Close(ctx))
}

func (c *caller) writeWithLabel(t *testing.T, want expectation) {
	ctx, kv := t.Context(), c.open(c.node, client.WithJournal(filepath.Join(c.dir, c.name+".journal")))
	_, err := c.add(kv.Labeled("label").Txn()).Commit(ctx)
	want.check(t, "labeled", err)
	_, found, err := kv.Recall(ctx, "label")
	assert.NoError(t, err)
	assert.Equal(t, !want.rejected, found)
	c.failAndClose(t, want, kv)
}

var handleModes = map[string][]client.ConsumerOption{
	"default":   nil,
	"leaseless": {client.WithoutLease()},
	"lease":     {client.WithLease(time.Minute)},
	"external":  {client.WithExternal(time.Hour)},
}

func (c *caller) consume(t *testing.T, want expectation) {
	ctx, kv := t.Context(), c.open(c.node)
	_, err := kv.Consumer(c.name).Process(ctx, client.Message{Key: "single"}, c.add(kv.Txn()))
	want.check(t, "Process", err)

	results := kv.Consumer(c.name).ProcessBatch(ctx, []client.BatchItem{
		{Message: client.Message{Key: "before"}},
		{Message: client.Message{Key: "batched"}, Txn: c.add(kv.Txn())},
		{Message: client.Message{Key: "after"}},
	})
	want.check(t, "ProcessBatch", results[1].Err)
	assert.NoError(t, errors.Join(results[0].Err, results[2].Err), "the other messages of the batch")

	for mode, options := range handleModes {
		consumer := kv.Consumer(c.name, append(options, client.WithMaxAttempts(1))...)
		_, err := consumer.Handle(ctx, client.Message{Key: mode}, func(_ context.Context, w *client.Work) ([]byte, error) {
			c.add(w.Txn)
			return nil, nil
		})
		if mode == "external" && want.rejected { // The outcome is unknown, because it covers the side effect.
			assert.Regexp(t, upgradeAdvice, fmt.Sprint(err))
		} else {
			want.check(t, mode, err)
		}
		if record, err := kv.Inbox().Message(ctx, c.name, mode); !errors.Is(err, client.ErrNotFound) {
			assert.NoError(t, err)
			assert.Zero(t, record.Failures, mode)
		}
	}
	for letter, err := range kv.Inbox().DeadLetters(ctx, c.name) {
		t.Errorf("dead letter %+v, error %v", letter, err)
	}
	c.failAndClose(t, want, kv)
}

func (c *caller) post(t *testing.T, want expectation) {
	secret := make([]byte, 16)
	_, _ = rand.Read(secret) // It never fails.
	var registration struct {
		ClientID  string `json:"client_id"`
		ClusterID string `json:"cluster_id"`
	}
	withSecret := http.Header{"Kvonce-Secret": {hex.EncodeToString(secret)}}
	_, body := c.send(t, "/v1/clients/register", "{}", withSecret)
	require.NoError(t, json.Unmarshal([]byte(body), &registration), body)
	sequenced := fmt.Sprintf("/v1/txn?client_id=%s&cluster_id=%s&sequence=1&first_outstanding=1&salt=0011223344556677",
		registration.ClientID, registration.ClusterID)

	for _, request := range []struct {
		path, body string
		header     http.Header
	}{
		{"/v1/txn", c.json, http.Header{"Idempotency-Key": {c.name}}},
		{sequenced, c.json, withSecret},
		{"/v1/inbox/process/" + c.name + "/posted", `{"txn": ` + c.json + `}`, http.Header{}},
		{"/v1/inbox/process-batch/" + c.name, `{"messages": [{"key": "listed", "txn": ` + c.json + `}]}`, http.Header{}},
	} {
		status, body := c.send(t, request.path, request.body, request.header)
		if want.rejected {
			assert.Equal(t, http.StatusNotImplemented, status, "%s: %s", request.path, body)
			assert.Contains(t, body, "upgrade", request.path)
		} else {
			assert.Equal(t, http.StatusOK, status, "%s: %s", request.path, body)
		}
	}
}

func (c *caller) send(t *testing.T, path, body string, header http.Header) (status int, text string) {
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+c.address(c.node, 200)+path, strings.NewReader(body))
	require.NoError(t, err)
	request.Header = header
	request.Header.Set("Content-Type", "application/json")
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	content, err := io.ReadAll(response.Body)
	require.NoError(t, errors.Join(err, response.Body.Close()))
	return response.StatusCode, string(content)
}

func (c *caller) runKvclient(t *testing.T, want expectation) {
	journal := filepath.Join(c.dir, c.name+".kvclient")
	cmd := exec.Command(clustertest.BuildClient(t), "--endpoints="+c.address(c.node, 0), "--journal="+journal, "txn")
	cmd.Stdin = strings.NewReader(c.json)
	out, err := cmd.CombinedOutput()
	if !want.rejected {
		assert.NoError(t, err, "%s", out)
		return
	}
	assert.Equal(t, 2, exitOf(t, err), "%s", out)
	assert.Regexp(t, upgradeAdvice, string(out))
}
