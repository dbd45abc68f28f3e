package engine

import (
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// cancelUnsupported handles an unknown command in a labeled write whose earlier attempt was lost.
// Only a cancellation can then prove that the write never runs. Ending the call instead would leave
// its label unknown, and so unusable even after the upgrade.
func (c *call) cancelUnsupported(r *kvoncev1.Response) responseClass {
	if c.cancelling {
		r.RetryAfterMs = uint64(upgradeRetryDelay.Milliseconds())
	}
	c.cancelling = true
	c.unsupported = r
	return rejected
}

// causeOfFailure returns the response that explains why a call was not applied.
func (c *call) causeOfFailure(final *kvoncev1.Response) *kvoncev1.Response {
	if c.unsupported != nil && final.GetCode() == kvoncev1.Code_CANCELLED {
		return c.unsupported
	}
	return final
}
