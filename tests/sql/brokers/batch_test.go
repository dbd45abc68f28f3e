package brokers

import (
	"context"
	"database/sql"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/broker/internal/conformance/rabbitdriver"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// batchSetting in a connection string makes a worker call RunBatch.
const batchSetting = " application_name=batches"

func (s store) withBatches() store {
	s.dsn += batchSetting
	return s
}

// handleAll makes the downstream calls concurrently, because the cases wait until several are blocked.
func (c consumer) handleAll(ctx context.Context, tx *sql.Tx, messages []client.Message) (map[string][]byte, error) {
	changes, errs, panics := make([]conformance.Change, len(messages)), make([]error, len(messages)), make(chan any, len(messages))
	var calls sync.WaitGroup
	for i, m := range messages {
		calls.Go(func() {
			defer func() {
				if v := recover(); v != nil {
					panics <- v
				}
			}()
			changes[i], errs[i] = c.Handle(ctx, m)
		})
	}
	if calls.Wait(); len(panics) > 0 {
		panic(<-panics)
	}
	err := errors.Join(errs...)
	for i := 0; i < len(changes) && err == nil; i++ {
		err = c.apply(ctx, tx, changes[i])
	}
	return nil, err
}

func TestBatchesInAMixedRunWithKafka(t *testing.T) {
	slow.FullOnly(t)
	s := startReplicated(t)
	s.store = s.withBatches()
	conformance.RunMixed(t, kafkadriver.StartApache(t, 3, kafkadriver.ServerSideGroups), conformance.Subject{Store: s})
}

// Every second worker that starts is of the last release.
func TestBatchesInAMixedRunBesideReleasedWorkers(t *testing.T) {
	slow.FullOnly(t)
	source := t.TempDir()
	require.NoError(t, released.Source(t.Context(), released.Latest, source))
	old := filepath.Join(source, "worker")
	output, err := exec.Command("go", "-C", filepath.Join(source, "tests/sql"), "test", "-c", "-o", old, "./brokers").CombinedOutput()
	require.NoError(t, err, "%s", output)
	current, err := os.Executable()
	require.NoError(t, err)
	const alternate = `if mkdir "$0" 2>/dev/null; then exec "$1"; fi; rmdir "$0"; exec "$2"`
	s := startReplicated(t)
	s.store = s.withBatches()
	conformance.RunMixed(t, rabbitdriver.InOrder(rabbitdriver.Start(t)),
		conformance.Subject{Store: s, Command: []string{"sh", "-c", alternate, filepath.Join(source, "turn"), current, old}})
}
