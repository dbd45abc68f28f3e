package kvservicebus_test

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance/servicebusdriver"
	"github.com/kvonce/kvonce/broker/kvservicebus"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

// Each script checks the server with one of Microsoft's other SDKs. It reads the adapter's events and
// dead letter, and leaves messages and a dead letter for the adapter.
func TestExchangeWithOtherSDKs(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	tools := os.Getenv("KVONCE_TEST_BROKERS")
	python, modules := filepath.Join(tools, "servicebus/bin/python"), filepath.Join(tools, "servicebus-node/node_modules")
	for _, path := range []string{python, modules} {
		if _, err := os.Stat(path); err != nil {
			t.Skip("KVONCE_TEST_BROKERS lacks the Service Bus SDKs; .ci/run installs them")
		}
	}
	subtests(t, map[string][]string{
		"python": {python, "testdata/exchange.py"}, "node": {"node", "testdata/exchange.mjs"},
	}, func(t *testing.T, command []string) {
		f := newFixture(t, servicebusdriver.Entity{})
		f.deadLetter(payment("rejected"))
		body := bytes.Repeat([]byte("é"), 50_000) // more than one frame
		require.NoError(t, kvservicebus.NewPublisher(f.config.Client)(f.ctx, sqloutbox.Event{Key: "支払い", Topic: queue, Body: body}))

		testcache.DependsOn(t, command[1])
		script := exec.CommandContext(f.ctx, command[0], command[1], f.ConnectionString(), sqloutbox.KeyHeader)
		script.Env = append(os.Environ(), "NODE_PATH="+modules)
		output, err := script.CombinedOutput()
		require.NoError(t, err, "%s", output)

		f.requireCounts(3, 1)
		source := f.open(f.source())
		for _, key := range []string{"single", "batch-1", "batch-2"} {
			m := f.next(source).Message
			require.Equal(t, []any{key, body, "125"}, []any{m.Key, m.Body, m.Headers.Get("cents")})
		}
		letter := f.next(f.open(f.source().DeadLetters()))
		require.Equal(t, []any{"支払い", body, ""}, []any{letter.Message.Key, letter.Message.Body, letter.Copy.Consumer})
	})
}
