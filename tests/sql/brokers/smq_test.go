package brokers

import (
	"testing"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/smqdriver"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestConformanceWithSMQ(t *testing.T) {
	slow.FullOnly(t)
	conformance.RunWithStore(t, smqdriver.Start(t), startReplicated(t).store)
}

func TestMixedRunWithSMQ(t *testing.T) {
	slow.FullOnly(t)
	conformance.RunMixed(t, smqdriver.Start(t), conformance.Subject{Store: startReplicated(t)})
}
