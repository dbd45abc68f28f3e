package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// incident runs inbox commands in-process, and plays the workers of one consumer.
type incident struct {
	t        *testing.T
	env      []string
	client   *client.Client
	consumer string
}

func startIncident(t *testing.T) incident {
	slow.Test(t)
	t.Parallel()
	c := clustertest.Start(t, localcluster.Config{Nodes: 1})
	opened, err := client.Open(t.Context(), client.WithEndpoints(c.Endpoints()...), client.WithLogger(slog.New(slog.DiscardHandler)))
	require.NoError(t, err)
	t.Cleanup(func() { _ = opened.Close(context.Background()) })
	env := []string{"KVCLIENT_ENDPOINTS=" + c.Endpoints()[0], "KVCLIENT_TIMEOUT=1m"}
	return incident{t: t, env: env, client: opened, consumer: "payments"}
}

// run runs an inbox command for the consumer, and requires the exit code.
func (in incident) run(code int, stdin, command string) result {
	in.t.Helper()
	words := strings.Fields(command)
	r := kvclientWithEnv(in.env, stdin, append([]string{"inbox", words[0], in.consumer}, words[1:]...)...)
	require.Equal(in.t, code, r.code, "%s: %s%s", command, r.stdout, r.stderr)
	return r
}

func (in incident) ok(command string) string {
	in.t.Helper()
	return in.run(exitOK, "", command).stdout
}

func (in incident) json(command string) (f map[string]any) {
	in.t.Helper()
	require.NoError(in.t, json.Unmarshal([]byte(in.ok(command+" -o json")), &f))
	return f
}

// fail begins each message, whose body is its key, and abandons it with the given error.
func (in incident) fail(reason error, keys []string, options ...client.ConsumerOption) {
	var g errgroup.Group
	g.SetLimit(128)
	for _, key := range keys {
		g.Go(func() error {
			grant, _, err := in.client.Consumer(in.consumer, options...).Begin(in.t.Context(), client.Message{Key: key, Body: []byte(key)})
			if err == nil {
				err = grant.Abandon(in.t.Context(), reason)
			}
			if errors.Is(err, client.ErrUncertain) {
				return nil
			}
			return err
		})
	}
	require.NoError(in.t, g.Wait())
}

func (in incident) reject(text string, keys ...string) {
	in.fail(client.GiveUp(errors.New(text)), keys)
}

func (in incident) deliver(code int, key, body string) {
	in.t.Helper()
	in.run(code, "", "process "+key+" --body "+body)
}

func TestBulkCommandsOnCluster(t *testing.T) {
	in := startIncident(t)
	for name, test := range map[string]func(incident){"retry": retryAll, "interrupt": interruptRetry, "discard": discardReviewed,
		"resolve": resolveListed, "stop": stopAndResolve, "correct": retryCorrected} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(incident{t, in.env, in.client, name})
		})
	}
}

func retryAll(in incident) {
	t := in.t
	in.reject("Connection refused", "a", "b", "c")
	in.reject("invalid card", "d")
	in.deliver(exitRejected, "d", "other")
	in.ok("redrive c --as c2")
	letter := in.json("dead-letter a")
	at, err := time.Parse(time.RFC3339, letter["last_at"].(string))
	require.NoError(t, err)
	require.WithinDuration(t, time.Now(), at, time.Hour)
	require.Equal(t, fmt.Sprintf("a\t%s\n", letter["version"]), in.ok(fmt.Sprintf("dead-letters --key-list --downstream-key %s-charge", letter["downstream_key"])))
	require.Len(t, strings.Split(in.ok("dead-letters --key-prefix a"), "\t"), 8, "plain output keeps its columns")
	require.Regexp(t, `LAST-AT +RETRIED +DOWNSTREAM-KEY\na .*Z +false +kvonce-`, in.ok("dead-letters -o table"))
	require.Regexp(t, `DEAD-LETTERS +BYTES(?s:.*)\nretry .* false +4 +0 +0 +0 +0 +5 `, kvclientWithEnv(in.env, "", "inbox", "consumers", "-o", "table").stdout)

	require.Equal(t, "0 retried, 0 skipped\n", in.ok("retry --until 1h"))
	require.Equal(t, "a\tselected\t-\t-\nb\tselected\t-\t-\nc\tskipped\tredriven\t-\n2 would be retried, 1 skipped (redriven: 1)\n",
		in.ok("retry --error connection --since 1h --dry-run"))
	in.deliver(exitRejected, "a", "a")
	require.Equal(t, "c\tskipped\tredriven\t-\n2 retried, 1 skipped (redriven: 1)\n", in.ok("retry --error connection"))
	summary := in.json("retry --all")
	require.Len(t, summary["items"], 4)
	delete(summary, "items")
	require.Equal(t, map[string]any{"applied": 1.0, "failed": 0.0, "dry_run": false, "complete": true,
		"skipped": map[string]any{"already_done": 2.0, "redriven": 1.0, "not_rejected": 1.0}}, summary)
	in.deliver(exitOK, "a", "a")
	require.Contains(t, in.ok("discard --all --yes"), "1 discarded, 3 skipped (redriven: 1, retried: 2)\n")
}

// cancelOnWrite cancels a context as soon as a command prints something.
type cancelOnWrite struct {
	strings.Builder
	cancel func()
}

func (w *cancelOnWrite) Write(b []byte) (int, error) {
	w.cancel()
	return w.Builder.Write(b)
}

func interruptRetry(in incident) {
	const n = 1100 // more than a page
	var keys []string
	for i := range n {
		keys = append(keys, fmt.Sprintf("%04d", i))
	}
	in.reject("outage", keys...)
	in.ok("retry 0100") // the command prints this one, as already done

	ctx, cancel := context.WithCancel(in.t.Context())
	defer cancel()
	out := &cancelOnWrite{cancel: cancel}
	a := &app{args: []string{"inbox", "retry", in.consumer, "--all", "--json"}, env: in.env, stdout: &cli.Output{Writer: out}, stderr: io.Discard}
	require.Equal(in.t, exitInterrupted, a.run(ctx))
	var first map[string]any
	require.NoError(in.t, json.Unmarshal([]byte(out.String()), &first))
	require.Equal(in.t, false, first["complete"])

	second := in.json("retry --all")
	require.Positive(in.t, second["applied"])
	require.Equal(in.t, n-1.0, first["applied"].(float64)+second["applied"].(float64))
	require.Len(in.t, in.json("list --state released")["messages"], n)
}

func discardReviewed(in incident) {
	t := in.t
	in.reject("invalid card", "a", "b", "c", "d")
	in.deliver(exitRejected, "c", "other")
	reviewed := in.ok("dead-letters --reason rejected --key-list")
	stale := in.json("dead-letter b")["version"].(string)
	in.ok("retry b --if-version " + stale)
	in.reject("database is down", "b")
	for _, verdict := range []string{"retry b", "discard b", "redrive b --as b2"} {
		require.Contains(t, in.run(exitRejected, "", verdict+" --if-version "+stale).stderr, "VERSION_CHANGED")
	}

	require.Contains(t, in.run(exitRejected, "c\n", "discard --keys-from -").stdout, "c\tskipped\tambiguous")
	in.run(exitUsage, "a\nd \n", "discard --keys-from -")
	require.Equal(t, "b\tskipped\tchanged\t-\n3 discarded, 1 skipped (changed: 1)\n", in.run(exitRejected, reviewed, "discard --keys-from -").stdout)
	require.Len(t, in.json("dead-letters")["dead_letters"], 2)
	in.run(exitNotFound, "a\r\n", "discard --keys-from -")
	require.Equal(t, "1 retried, 0 skipped\n", in.run(exitOK, "b\n", "retry --keys-from -").stdout)
}

func resolveListed(in incident) {
	t := in.t
	in.fail(errors.New("timeout"), []string{"a", "b", "c"}, client.WithExternal(0), client.WithLease(time.Second))
	in.fail(errors.New("timeout"), []string{"leased"}, client.WithExternal(0), client.WithLease(5*time.Minute))
	in.deliver(exitOK, "done", "done")
	for _, key := range []string{"a", "b", "c"} {
		require.Eventually(t, func() bool { return in.json("get " + key)["lease_ms"] == 0.0 }, clustertest.ReadyTimeout, 50*time.Millisecond)
	}
	list := in.ok("list --key-list --key-prefix a --error timeout")
	require.Contains(t, in.run(exitOK, list, "resolve --keys-from - --applied --dry-run").stdout, "1 would be resolved")
	require.Equal(t, "1 resolved, 0 skipped\n", in.run(exitOK, list, "resolve --keys-from - --applied --result paid").stdout)
	require.Contains(t, in.run(exitOK, list, "resolve --keys-from - --applied").stdout, "already_done")
	require.Equal(t, "paid", in.json("get a")["result"])

	require.Contains(t, in.run(exitRejected, "b\nleased\ndone\nmissing\nc\told\n", "resolve --keys-from - --not-applied").stdout,
		"1 resolved, 4 skipped (changed: 1, leased: 1, not_found: 1, not_uncertain: 1)\n")
	in.deliver(exitOK, "b", "b")
	in.run(exitRejected, "", "resolve c --dead --if-version old")
	in.run(exitOK, "c", "resolve --keys-from - --dead --reason refunded")
	require.Equal(t, "refunded", in.json("dead-letter c")["text"])
}

func stopAndResolve(in incident) {
	t := in.t
	_, _, err := in.client.Consumer(in.consumer, client.WithLease(2*time.Second)).Begin(t.Context(), client.Message{Key: "a", Body: []byte("a")})
	require.NoError(t, err)
	in.run(exitRejected, "", "stop a --if-version old")
	require.Regexp(t, `\nstopped +true\nstopped-at +\d{4}-.*Z\nstop-reason +hangs\n`, in.ok("stop a --wait-lease --reason hangs"))
	in.ok(fmt.Sprint("resolve a --dead --if-version ", in.json("get a")["version"]))
	require.Contains(t, in.ok("retry --all"), "0 retried, 1 skipped (not_rejected: 1)")
	require.Equal(t, "1 retried, 0 skipped\n", in.ok("retry --reason resolved"))

	require.Contains(t, in.run(exitOK, "", "stop early").stderr, "no record of message early")
	require.Contains(t, in.ok("list --state stopped"), "early\tunrecorded\t")
	require.Contains(t, in.run(exitOK, "", "unstop erly").stderr, "was not stopped")
	require.Empty(t, in.run(exitOK, "", "unstop early").stderr)
	in.deliver(exitOK, "early", "early")
	in.run(exitRejected, "", "stop early")
}

func retryCorrected(in incident) {
	t := in.t
	in.reject("invalid card", "a", "b")
	in.run(exitNotFound, "", "retry a --corrected")
	in.deliver(exitRejected, "a", "fixed")
	require.Contains(t, in.run(exitUsage, "fixd", "retry a --corrected-body -").stderr, "differs from every corrected body")
	for range 2 {
		in.ok("retry a --corrected")
	}
	in.deliver(exitOK, "a", "fixed")
	require.NotEmpty(t, in.json("dead-letter a")["replaced_by"])

	require.Contains(t, in.run(exitUsage, "fixed\n", "retry b --corrected-body -").stderr, "ends with a newline")
	in.run(exitOK, "fixed", "retry b --corrected-body -")
	in.deliver(exitOK, "b", "fixed")
	require.Contains(t, in.ok("retry --all"), "0 retried, 2 skipped (replaced: 2)")

	in.deliver(exitOK, "completed", "first")
	in.deliver(exitRejected, "completed", "second")
	for _, flag := range []string{"--corrected", "--corrected-body -"} {
		require.Contains(t, in.run(exitRejected, "third", "retry completed "+flag).stderr, "another body has completed")
	}
}
