package kvkafka

import (
	"context"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const commitPastGap = "commit-past-gap"

func TestMain(m *testing.M) {
	if !runAsMemoryWorker() {
		conformance.Main(m, connect)
	}
}

func TestConformance(t *testing.T) {
	t.Parallel()
	conformance.Run(t, kafkadriver.StartApache(t, 1))
}

func TestMixedRun(t *testing.T) {
	slow.FullOnly(t)
	conformance.RunMixed(t, kafkadriver.StartApache(t, 3), conformance.Subject{})
}

func TestConformanceDetectsACommitPastAGap(t *testing.T) {
	t.Parallel()
	conformance.ExpectLoss(t, kafkadriver.Start(t), commitPastGap)
}

var dialOnly, fastOptions, headersOf = kafkadriver.DialOnly, kafkadriver.FastOptions, kafkadriver.Headers

func connect(_ context.Context, endpoint conformance.Endpoint) (client.Source, func(), error) {
	kafka, err := kgo.NewClient(ClientOptions(kafkadriver.WorkerOptions(endpoint)...)...)
	if err != nil {
		return nil, nil, err
	}
	source := NewSource(testConfig(kafka, endpoint.Queue))
	if endpoint.Defect == commitPastGap {
		return gapSkippingSource{source}, kafka.Close, nil
	}
	return source, kafka.Close, nil
}

// gapSkippingSource commits each acknowledged record even if earlier ones are unsettled.
type gapSkippingSource struct{ *Source }

func (s gapSkippingSource) Receive(ctx context.Context, limit int) ([]client.Envelope, error) {
	envelopes, err := s.Source.Receive(ctx, limit)
	for i := range envelopes {
		envelopes[i].Settler = gapSkippingDelivery{envelopes[i].Settler.(*delivery)}
	}
	return envelopes, err
}

type gapSkippingDelivery struct{ *delivery }

func (d gapSkippingDelivery) Ack(ctx context.Context) error {
	d.source.member.mu.Lock()
	for earlier := d.element.Prev(); earlier != nil; earlier = d.element.Prev() {
		d.partition.unsettled.Remove(earlier)
	}
	d.source.member.mu.Unlock()
	return d.delivery.Ack(ctx)
}
