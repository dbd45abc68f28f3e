package brokers

import (
	"errors"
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

func TestMixedRunWithKafka(t *testing.T) {
	slow.FullOnly(t)
	driver := kafkadriver.StartApache(t, 3, kafkadriver.ServerSideGroups)
	conformance.RunMixed(t, driver, conformance.Subject{Store: startReplicated(t)})
}

func TestMixedRun(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	driver := rabbitdriver.InOrder(rabbitdriver.Start(t))
	conformance.RunMixed(t, driver, conformance.Subject{Store: startReplicated(t)})
}
