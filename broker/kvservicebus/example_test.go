package kvservicebus_test

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance/servicebusdriver"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

func TestGuideQuotesTheExample(t *testing.T) {
	doctest.Excerpts(t, "broker/kvservicebus/README.md", "examples/servicebus/main.go")
}

// The example is tested here because its module cannot import the test server.
func TestExampleDebitsOnce(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	program := filepath.Join(t.TempDir(), "example.exe")
	testcache.DependsOnBuild(t, "../../examples", "./servicebus")
	output, err := exec.Command("go", "build", "-C", "../../examples", "-ldflags=-s", "-o", program, "./servicebus").CombinedOutput()
	require.NoError(t, err, "%s", output)
	endpoints := clustertest.Start(t, localcluster.Config{Nodes: 1}).Endpoints()
	f := newFixture(t, servicebusdriver.Entity{})
	var log strings.Builder
	example := func(flags ...string) *exec.Cmd {
		command := exec.CommandContext(f.ctx, program, append(flags, "-endpoints", strings.Join(endpoints, ","))...)
		command.Env, command.Stderr = append(os.Environ(), "SERVICEBUS_CONNECTION="+f.ConnectionString()), io.MultiWriter(&log, t.Output())
		return command
	}
	order := func(id, cents string) *azservicebus.AMQPAnnotatedMessage {
		m := payment(id)
		m.ApplicationProperties["Payment-Id"], m.Body.Data[0] = id, []byte(`{"account": "alice", "cents": `+cents+`}`)
		return m
	}
	f.deadLetter(order("order-1", "100"))
	f.send(order("order-2", "25"))
	f.send(order("order-2", "25"))
	f.send(order("order-3", "malformed"))

	worker := example()
	require.NoError(t, worker.Start())
	assert.Eventually(t, func() bool {
		active, _ := f.Counts(queue)
		return active == 0
	}, time.Minute, 20*time.Millisecond)
	require.NoError(t, worker.Process.Signal(syscall.SIGTERM))
	require.NoError(t, worker.Wait())
	require.NoError(t, example("-replay").Run())
	f.requireCounts(0, 1)
	for line := range strings.Lines(log.String()) {
		if !strings.Contains(line, "key=order-3") { // the malformed payment
			require.NotRegexp(t, "WARN|ERROR", line)
		}
	}

	c, err := client.Open(f.ctx, client.WithEndpoints(endpoints...))
	require.NoError(t, err)
	defer c.Close(f.ctx)
	balance, err := c.Get(f.ctx, "accounts/alice")
	require.NoError(t, err)
	require.Equal(t, "-125", string(balance.Value))
}
