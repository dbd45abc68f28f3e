package kvkafka

import (
	"testing"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// The subtests share one cluster and stop its brokers, so they run one at a time.
func TestThreeApacheBrokers(t *testing.T) {
	slow.FullOnly(t)
	apache := kafkadriver.NewApache(t, 3)
	t.Run("classic", func(t *testing.T) { conformance.RunServerFaults(t, apache.Driver()) })
	t.Run("kip848-sasl", func(t *testing.T) {
		conformance.RunServerFaults(t, apache.Driver(kafkadriver.ServerSideGroups, kafkadriver.SASL))
	})
}
