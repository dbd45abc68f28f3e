package consumers

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

const (
	testTimeout = 5 * time.Minute
	window      = 24 * time.Hour
)

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m)) }

func requireRelease(t *testing.T, err error) {
	if errors.Is(err, released.ErrNoHistory) {
		t.Skip(err)
	}
	require.NoError(t, err)
}

// fixture holds a client of the current version and a consumer name that is unique to the test.
type fixture struct {
	*client.Client
	t               *testing.T
	ctx             context.Context
	name, endpoints string
}

func newFixture(t *testing.T, cluster *localcluster.Cluster) *fixture {
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	t.Cleanup(cancel)
	c, err := client.Open(ctx, client.WithEndpoints(cluster.Endpoints()...), client.WithLogger(slog.New(slog.DiscardHandler)))
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close(ctx) })
	return &fixture{Client: c, t: t, ctx: ctx, name: t.Name(), endpoints: strings.Join(cluster.Endpoints(), ",")}
}

func message(key string) client.Message { return client.Message{Key: key, Body: []byte(key)} }

// count is a handler that counts how often each message is applied.
func (f *fixture) count(_ context.Context, w *client.Work) ([]byte, error) {
	w.Txn.Then(client.OpIncrement(f.name+"/"+w.Message.Key, 1))
	return nil, nil
}

func (f *fixture) requireAppliedOnce(key string) {
	f.t.Helper()
	counter, err := f.Get(f.ctx, f.name+"/"+key)
	require.NoError(f.t, err, key)
	require.Equal(f.t, "1", string(counter.Value), key)
}

func (f *fixture) record(key string) client.MessageRecord {
	f.t.Helper()
	record, err := f.Inbox().Message(f.ctx, f.name, key)
	require.NoError(f.t, err)
	return record
}

func (f *fixture) deadLetters() (letters []client.DeadLetter) {
	for letter, err := range f.Inbox().DeadLetters(f.ctx, f.name) {
		require.NoError(f.t, err)
		letters = append(letters, letter)
	}
	return letters
}

func (f *fixture) must(_ any, err error) {
	f.t.Helper()
	require.NoError(f.t, err)
}

func (f *fixture) await(what string, condition func() bool) {
	f.t.Helper()
	for ; !condition(); time.Sleep(50 * time.Millisecond) {
		require.NoError(f.t, f.ctx.Err(), "waiting for %s", what)
	}
}

// once returns a "kvclient once" command that runs a shell script, using the current version of
// kvclient.
func (f *fixture) once(key, script string, flags ...string) *exec.Cmd {
	args := append([]string{"once", f.name, key, "--endpoints", f.endpoints, "--timeout=1m"}, flags...)
	return exec.CommandContext(f.ctx, clustertest.BuildClient(f.t), append(args, "--", "sh", "-c", script)...)
}

func (f *fixture) requireExit(code int, cmd *exec.Cmd) {
	f.t.Helper()
	out, _ := cmd.CombinedOutput()
	require.Equal(f.t, code, cmd.ProcessState.ExitCode(), "%s", out)
}
