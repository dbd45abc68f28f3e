package kvservicebus

import (
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"

	"github.com/kvonce/kvonce/client/sqloutbox"
)

// WithIdleWait shortens the time after which the source checks its link.
func (s *Source) WithIdleWait(d time.Duration) *Source {
	s.idleWait = d
	return s
}

// NewPublisherWithClock returns a publisher that measures idle time with now.
func NewPublisherWithClock(client *azservicebus.Client, now func() time.Time) sqloutbox.Publisher {
	return newPublisher(client, PublisherOptions{}, now).publish
}
