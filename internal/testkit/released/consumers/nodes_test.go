package consumers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// The same checks pass before, during and after a rolling upgrade, and work in progress survives
// the upgrade.
func TestCurrentClientWorksWithNodesOfLastRelease(t *testing.T) {
	slow.Test(t)
	old, err := released.Build(t.Context(), released.Latest, clustertest.TempDir(t))
	requireRelease(t, err)
	current, link := clustertest.Build(t), filepath.Join(t.TempDir(), "kvnode")
	clustertest.BuildClient(t)
	require.NoError(t, os.Symlink(old.Node, link))
	cluster := clustertest.Start(t, localcluster.Config{Binary: link})
	f, nodes := newFixture(t, cluster), cluster.Nodes()
	restart := func(node *localcluster.Node, binary string) {
		require.NoError(t, errors.Join(os.Remove(link), os.Symlink(binary, link), node.Restart(f.ctx)))
		clustertest.WaitReady(t, cluster)
	}
	finishJob, finishMessage := startLongJob(f), startFailingMessage(f)
	checkConsumers(t, "released", cluster)

	restart(nodes[0], current)
	for clustertest.WaitReady(t, cluster) == nodes[0] {
		restart(nodes[0], current)
	}
	checkSequencedWriteAppliesOnce(f, cluster, 1)
	restart(nodes[1], current)
	for clustertest.WaitReady(t, cluster) == nodes[2] {
		restart(nodes[2], old.Node)
	}
	checkConsumers(t, "current leader with a released follower", cluster)
	checkSequencedWriteAppliesOnce(f, cluster, 2)

	restart(nodes[2], current)
	f.await("the current feature level", func() bool {
		_, status, _ := cluster.Leader(f.ctx)
		return status.GetFeatureLevel() == fsm.FeatureLevel
	})
	checkConsumers(t, "upgraded", cluster)
	finishJob()
	finishMessage()
	checkJobWaitsWhileStopped(f, old.Client)
	checkInterruptedJobs(f, old.Client)
}

// checkInterruptedJobs checks a job whose machines run different versions of kvclient.
func checkInterruptedJobs(f *fixture, kvclient string) {
	const killed = "kill -KILL $$"
	old := func(key, script string, flags ...string) *exec.Cmd {
		cmd := f.once(key, script, flags...)
		cmd.Path = kvclient
		return cmd
	}
	f.requireExit(137, f.once("uncertain", killed))
	f.requireExit(6, old("uncertain", "true"))

	f.requireExit(137, old("repeated", killed, "--rerunnable"))
	f.requireExit(137, f.once("repeated", killed, "--rerunnable"))
	f.requireExit(0, old("repeated", "true", "--rerunnable"))
}

// checkJobWaitsWhileStopped checks that the last release's kvclient reports a stopped job as in progress.
func checkJobWaitsWhileStopped(f *fixture, kvclient string) {
	job := func() *exec.Cmd {
		cmd := f.once("stopped", "exit 42")
		cmd.Path = kvclient
		return cmd
	}
	f.must(f.Inbox().Stop(f.ctx, f.name, "stopped", ""))
	f.requireExit(5, job())
	f.must(f.Inbox().Unstop(f.ctx, f.name, "stopped"))
	f.requireExit(42, job())
}

// startLongJob starts a job that runs until the returned finish function is called.
func startLongJob(f *fixture) (finish func()) {
	cmd := f.once("job", "echo; cat", "--at-most-once")
	stdin, err := cmd.StdinPipe()
	require.NoError(f.t, err)
	stdout, err := cmd.StdoutPipe()
	require.NoError(f.t, err)
	require.NoError(f.t, cmd.Start())
	f.must(stdout.Read(make([]byte, 1)))
	return func() {
		f.requireExit(5, f.once("job", "exit 42", "--at-most-once"))
		require.NoError(f.t, errors.Join(stdin.Close(), cmd.Wait()))
		f.requireExit(0, f.once("job", "exit 42", "--at-most-once"))
	}
}

// startFailingMessage starts handling a message whose first attempt may have reached the downstream
// system. The message must therefore be retried beyond the attempt limit, even though the later
// attempts send nothing.
func startFailingMessage(f *fixture) (finish func()) {
	var attempts atomic.Int64
	var repaired atomic.Bool
	settled := f.run(func(ctx context.Context, w *client.Work) ([]byte, error) {
		switch {
		case attempts.Add(1) == 1:
			return nil, errors.New("connection reset")
		case !repaired.Load():
			return nil, client.NotSent(errors.New("connection refused"))
		}
		return f.count(ctx, w)
	}, client.WithExternal(window), client.WithLease(2*time.Second), client.WithMaxAttempts(2))("failing")
	awaitRetries := func() {
		target := attempts.Load() + 4
		f.await("retries", func() bool { return attempts.Load() >= target || len(settled) > 0 })
		require.Empty(f.t, settled)
	}
	awaitRetries()
	return func() {
		awaitRetries()
		repaired.Store(true)
		f.requireSettled("ack", settled)
		f.requireAppliedOnce("failing")
	}
}

func checkConsumers(t *testing.T, stage string, cluster *localcluster.Cluster) {
	for name, check := range map[string]func(*testing.T, *fixture){
		"shutdown":         checkShutdown,
		"misconfiguration": checkMisconfiguration,
		"attempt limit":    checkAttemptLimit,
		"lost races":       checkLostRaces,
		"once":             checkOnce,
	} {
		t.Run(stage+"/"+name, func(t *testing.T) { check(t, newFixture(t, cluster)) })
	}
}

// An interrupted external handler is retried, and the message record stays marked as external,
// because the handler may have sent its request.
func checkShutdown(t *testing.T, f *fixture) {
	consumer := f.Consumer(f.name, client.WithExternal(window), client.WithLease(2*time.Second))
	ctx, shutDown := context.WithCancel(f.ctx)
	defer shutDown()
	require.Equal(t, "retry", deliver(ctx, consumer, "key", func(ctx context.Context, _ *client.Work) ([]byte, error) {
		shutDown()
		return nil, ctx.Err()
	}))
	record := f.record("key")
	require.NotEqual(t, client.MessageUncertain, record.State)
	require.True(t, record.External)
	f.await("the retry", func() bool {
		action := deliver(f.ctx, consumer, "key", f.count)
		require.NotEqual(t, "dead-letter", action)
		return action == "ack"
	})
	f.requireAppliedOnce("key")
}

func checkMisconfiguration(t *testing.T, f *fixture) {
	for _, consumer := range []*client.Consumer{
		f.Consumer(""), f.Consumer(f.name, client.WithLease(window)), f.Consumer(f.name, client.WithExternal(time.Second)),
	} {
		require.Equal(t, "retry", deliver(f.ctx, consumer, "key", f.count))
		q, settled := make(queue, 1), make(settlement, 2)
		q <- client.Envelope{Message: message("key"), Settler: settled}
		require.ErrorIs(t, consumer.Run(f.ctx, q, f.count), client.ErrInvalid)
		if len(q) == 0 {
			f.requireSettled("release", settled)
		}
	}
}

func checkAttemptLimit(t *testing.T, f *fixture) {
	var attempts atomic.Int64
	publish := f.run(func(context.Context, *client.Work) ([]byte, error) {
		attempts.Add(1)
		return nil, errors.New("poison")
	}, client.WithMaxAttempts(3))
	f.requireSettled("dead-letter", publish("key"))
	require.GreaterOrEqual(t, attempts.Load(), int64(3), "an election may add attempts that do not count")
	require.Equal(t, client.MessageDead, f.record("key").State)
}

func checkLostRaces(t *testing.T, f *fixture) {
	f.must(f.Put(f.ctx, f.name, []byte("0")))
	publish := f.run(func(ctx context.Context, w *client.Work) ([]byte, error) {
		counter, err := w.Get(ctx, f.name)
		if err != nil {
			return nil, err
		}
		n, err := strconv.Atoi(string(counter.Value))
		w.Txn.Then(client.OpPut(f.name, fmt.Append(nil, n+1)))
		return nil, err
	}, client.WithMaxAttempts(1))
	var deliveries []settlement
	for i := range 20 {
		deliveries = append(deliveries, publish(strconv.Itoa(i/2)))
	}
	for _, settled := range deliveries {
		f.requireSettled("ack", settled)
	}
	counter, err := f.Get(f.ctx, f.name)
	require.NoError(t, err)
	require.Equal(t, "10", string(counter.Value))
}

func checkOnce(_ *testing.T, f *fixture) {
	f.requireExit(42, f.once("retried", "exit 42", "--rerunnable"))
	f.requireExit(0, f.once("retried", "true", "--rerunnable"))
	f.requireExit(0, f.once("retried", "exit 42", "--rerunnable"))
	f.requireExit(42, f.once("uncertain", "exit 42"))
	f.requireExit(6, f.once("uncertain", "true"))
}
