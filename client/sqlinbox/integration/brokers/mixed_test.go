package brokers

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/broker/internal/conformance/rabbitdriver"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// replicatedStore is a store with a synchronous standby.
type replicatedStore struct {
	store
	*sqlserver.Pair
}

var _ conformance.Replicated = replicatedStore{}

func startReplicated(t *testing.T) replicatedStore {
	pair, err := sqlserver.StartPair()
	if errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, pair.Close()) })
	s := newStore(t, pair.PostgresDSN(), "mixed")
	s.db.SetMaxIdleConns(0) // The ledger must not read from a connection to an earlier primary.
	return replicatedStore{s, pair}
}

// pythonWorker uses the SDK's source, and the packages that CI installs for its tests.
func pythonWorker(t *testing.T, s conformance.Store) conformance.Subject {
	python := filepath.Join(os.Getenv("KVONCE_TEST_BROKERS"), "python/bin/python")
	if _, err := os.Stat(python); err != nil {
		t.Skip("KVONCE_TEST_BROKERS has no Python environment; .ci/run installs it")
	}
	return conformance.Subject{
		Store:   s,
		Command: []string{"env", "PYTHONPATH=../../../../sdk/python/src", python, "-B", "testdata/worker.py"},
		// These need dead letters, a drain timeout or warnings, which Python leaves to the application.
		Lacks: []string{"poison", "sigterm-drain-timeout", "broker-disconnect", "crash-loop", "outage-breaker",
			"outage-retry-later", "replay", "detects-early-ack", "failing-share", "hung-handler"},
	}
}

func TestMixedRunWithKafka(t *testing.T) {
	slow.FullOnly(t)
	driver := kafkadriver.StartApache(t, 3, kafkadriver.ServerSideGroups)
	conformance.RunMixed(t, driver, conformance.Subject{Store: startReplicated(t)})
}

func TestMixedRun(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	driver := rabbitdriver.InOrder(rabbitdriver.Start(t))
	var running sync.WaitGroup
	running.Go(func() {
		t.Run("python", func(t *testing.T) { conformance.RunMixed(t, driver, pythonWorker(t, startReplicated(t))) })
	})
	t.Run("go", func(t *testing.T) { conformance.RunMixed(t, driver, conformance.Subject{Store: startReplicated(t)}) })
	running.Wait()
}
