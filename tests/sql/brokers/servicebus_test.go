package brokers

import (
	"testing"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/servicebusdriver"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestConformanceWithServiceBus(t *testing.T) {
	slow.FullOnly(t)
	conformance.RunWithStore(t, servicebusdriver.Start(t), startReplicated(t))
}

func TestMixedRunWithServiceBus(t *testing.T) {
	slow.FullOnly(t)
	conformance.RunMixed(t, servicebusdriver.Start(t), conformance.Subject{Store: startReplicated(t)})
}
