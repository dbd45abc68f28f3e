package consumers

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// worker runs the program in testdata/worker, built with the client library of the last release.
type worker struct {
	*fixture
	path, mode string
}

// crashExitCode is the exit code of a worker whose behaviour is "crash".
const crashExitCode = 42

func buildWorker(t *testing.T) string {
	source := clustertest.TempDir(t)
	requireRelease(t, released.Source(t.Context(), released.Latest, source))
	require.NoError(t, os.CopyFS(filepath.Join(source, "cmd", "worker"), os.DirFS("testdata/worker")))
	out, err := exec.CommandContext(t.Context(), "go", "build", "-C", source, "-trimpath", "./cmd/worker").CombinedOutput()
	require.NoError(t, err, "%s", out)
	return filepath.Join(source, "worker")
}

func (w worker) handle(key, behaviour string) string {
	out, err := exec.CommandContext(w.ctx, w.path, w.endpoints, w.mode, w.name, key, behaviour).Output()
	require.NoError(w.t, err)
	return string(out)
}

func TestClientOfLastReleaseWorksWithCurrentNodes(t *testing.T) {
	slow.Test(t)
	path := buildWorker(t)
	cluster := clustertest.Start(t, localcluster.Config{Nodes: 1})
	run := func(name, mode string, test func(*testing.T, worker)) {
		t.Run(name+"/"+mode, func(t *testing.T) { test(t, worker{newFixture(t, cluster), path, mode}) })
	}
	for _, mode := range []string{"transaction", "lease", "external"} {
		run("pause", mode, testPause)
		run("pause all", mode, testPauseAll)
		run("failure count", mode, testFailureCount)
		run("readmitted key", mode, testReadmittedKey)
		run("stop", mode, testStop)
	}
	run("possibly sent", "external", testPossiblySent)
	run("lost attempt", "external", testLostAttempt)
}

// requirePaused checks that the message with the given key is retried because the consumer is
// paused. It also checks that an external handler does not run; a handler that ran would print an
// extra line.
func (w worker) requirePaused(key string) {
	require.Equal(w.t, "retry INBOX_FULL", w.handle(key, "succeed"))
	for _, behaviour := range []string{"fail", "reject"} {
		require.Regexp(w.t, `^retry \w+$`, w.handle(key, behaviour))
	}
}

func testPause(t *testing.T, w worker) {
	require.Regexp(t, "ack$", w.handle("completed", "succeed"))
	require.Regexp(t, "dead-letter DEAD$", w.handle("dead", "reject"))
	w.must(w.Consumer(w.name).Process(w.ctx, client.Message{Key: "conflict", Body: []byte("other")}, nil))
	w.must(w.Inbox().Pause(w.ctx, w.name))
	for _, key := range []string{"new", "completed", "dead", "conflict"} {
		w.requirePaused(key)
	}
	require.Len(t, w.deadLetters(), 1)
	w.must(w.Inbox().Resume(w.ctx, w.name))
	for _, key := range []string{"new", "completed"} {
		require.Regexp(t, "ack$", w.handle(key, "succeed"))
		w.requireAppliedOnce(key)
	}
}

func testPauseAll(t *testing.T, w worker) {
	w.must(w.Inbox().PauseAll(w.ctx))
	w.requirePaused("key")
	w.must(w.Inbox().ResumeAll(w.ctx))
	require.Regexp(t, "ack$", w.handle("key", "succeed"))
	w.requireAppliedOnce("key")
}

// A handler that ran in external mode would print an extra line.
func testStop(t *testing.T, w worker) {
	w.must(w.Inbox().Stop(w.ctx, w.name, "key", "under review"))
	require.Equal(t, "retry IN_PROGRESS", w.handle("key", "succeed"))
	require.Empty(t, w.deadLetters())
	w.must(w.Inbox().Unstop(w.ctx, w.name, "key"))
	require.Regexp(t, "ack$", w.handle("key", "succeed"))
	w.requireAppliedOnce("key")
}

func testFailureCount(t *testing.T, w worker) {
	failure := errors.New("database is down")
	_, err := w.Consumer(w.name, client.WithLease(time.Minute)).Handle(w.ctx, message("key"),
		func(context.Context, *client.Work) ([]byte, error) { return nil, failure })
	require.ErrorIs(t, err, failure)
	require.Regexp(t, "retry HANDLER_FAILED$", w.handle("key", "fail"))
	require.Equal(t, "failed", w.record("key").LastError)
	require.Regexp(t, "ack$", w.handle("key", "succeed"))
	require.EqualValues(t, 2, w.record("key").Failures)
	require.Equal(t, "ack", w.handle("key", "succeed"))
	w.requireAppliedOnce("key")
}

func testReadmittedKey(t *testing.T, w worker) {
	for range 2 {
		require.Regexp(t, "dead-letter DEAD$", w.handle("key", "reject"))
		require.Equal(t, "dead-letter DEAD", w.handle("key", "succeed"))
		letters := w.deadLetters()
		require.Len(t, letters, 1)
		w.must(w.Inbox().Retry(w.ctx, letters[0]))
	}
	require.Regexp(t, "ack$", w.handle("key", "succeed"))
	require.Equal(t, "ack", w.handle("key", "succeed"))
	w.requireAppliedOnce("key")
	require.Empty(t, w.deadLetters())
}

// A worker of the current version timed out and may have sent its request. A worker of the last
// release must therefore reuse the same idempotency key, and must not reject the message.
func testPossiblySent(t *testing.T, w worker) {
	for key, c := range map[string]struct{ behaviour, want string }{
		"completed": {"succeed", "ack"},
		"rejected":  {"reject", "retry UNCERTAIN"},
	} {
		var sent string
		_, err := w.Consumer(w.name, client.WithExternal(window)).Handle(w.ctx, message(key),
			func(_ context.Context, work *client.Work) ([]byte, error) {
				sent = work.Grant.IdempotencyKey()
				return nil, context.DeadlineExceeded
			})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.True(t, w.record(key).MaybeSent)
		require.Equal(t, "sent "+sent+" maybe-sent=true\n"+c.want, w.handle(key, c.behaviour))
	}
	w.requireAppliedOnce("completed")
	require.Empty(t, w.deadLetters())
}

func testLostAttempt(t *testing.T, w worker) {
	require.Regexp(t, "maybe-sent=false\nack$", w.handle("first attempt", "succeed"))

	crashed := exec.CommandContext(w.ctx, w.path, w.endpoints, "short-external", w.name, "lost", "crash")
	w.requireExit(crashExitCode, crashed)
	var output string
	w.await("the lease to expire", func() bool {
		output = w.handle("lost", "succeed")
		return output != "retry IN_PROGRESS"
	})
	require.Regexp(t, "maybe-sent=true\nack$", output)
	w.requireAppliedOnce("lost")
}
