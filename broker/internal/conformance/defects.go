package conformance

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// ExpectLoss runs the SIGKILL case with a defective source that acknowledges unfinished messages,
// and checks that the ledger detects the loss. [Connect] must return that source when
// Endpoint.Defect equals the defect argument. Like [Run], ExpectLoss is a slow test.
func ExpectLoss(t *testing.T, driver Driver, defect string) {
	slow.Test(t)
	s := newScenario(t, startCluster(t), driver, defect, transactional)
	s.config.Endpoint.Defect = defect
	requireLoss(s)
}

func detectEarlyAck(s *scenario) {
	s.config.AckEarly = true
	requireLoss(s)
}

// requireLoss checks that the ledger reports lost messages after a defective worker is killed. It
// needs no timeout: once the queue is empty, a missing message can never arrive.
func requireLoss(s *scenario) {
	victim := s.startWorker()
	unfinished := openGap(s)
	s.waitFor("a premature acknowledgement", func() bool { return s.backlog() < len(unfinished) })
	s.kill(victim)

	s.config.AckEarly, s.config.Endpoint.Defect = false, ""
	s.downstream.set(always(accept))
	s.startWorker()
	s.waitForApplied(ids(s.publish(s.newBatch(concurrency, 1))))
	s.drain()
	found := s.audit()
	require.NotEmpty(s.t, found[lost], "the ledger did not expose the defect")
	require.Subset(s.t, ids(unfinished), found[lost])
}

// earlyAckSource is deliberately broken: it acknowledges each message on receipt.
type earlyAckSource struct{ client.Source }

func (s earlyAckSource) Receive(ctx context.Context, limit int) ([]client.Envelope, error) {
	envelopes, err := s.Source.Receive(ctx, limit)
	for i, envelope := range envelopes {
		if envelope.Settler.Ack(ctx) == nil {
			envelopes[i].Settler, envelopes[i].HeartbeatInterval = acknowledged{envelope.Settler}, 0
			envelopes[i].Ownership = nil // the broker can no longer take the message back
		}
	}
	return envelopes, err
}

type acknowledged struct{ client.Settler }

func (acknowledged) Ack(context.Context) error     { return nil }
func (acknowledged) Release(context.Context) error { return nil }
