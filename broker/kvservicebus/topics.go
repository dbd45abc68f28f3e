package kvservicebus

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus/admin"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

// topicMaxAge is long because a management request costs as much quota as ten messages.
const topicMaxAge = 10 * time.Second

// topicGuard implements PublisherOptions.Admin.
type topicGuard struct {
	sessions bool
	entities adapter.Cache[destination]
}

type destination struct {
	isTopic       bool
	subscriptions []admin.SubscriptionPropertiesItem
}

func newTopicGuard(options PublisherOptions) *topicGuard {
	load := func(ctx context.Context, name string) (destination, error) {
		return fetch(ctx, requestTimeout, func(ctx context.Context) (destination, error) {
			return describeDestination(ctx, options.Admin, name)
		})
	}
	return &topicGuard{options.Sessions, adapter.Cache[destination]{Load: load, MaxAge: topicMaxAge}}
}

// check fails if the entity would confirm an event that it does not deliver.
func (g *topicGuard) check(ctx context.Context, entity string) error {
	d, err := g.entities.Get(ctx, entity)
	if err != nil {
		return fmt.Errorf("look up the entity with PublisherOptions.Admin, which needs the Manage right: %w", err)
	}
	if d.isTopic && len(d.subscriptions) == 0 {
		return errors.New("the topic has no subscription, so it would discard the event; create one")
	}
	for _, s := range d.subscriptions {
		if valueOf(s.RequiresSession) && !g.sessions {
			return fmt.Errorf("subscription %q requires sessions, so it would dead-letter the event; "+
				"set PublisherOptions.Sessions", s.SubscriptionName)
		}
	}
	return nil
}

func describeDestination(ctx context.Context, api *admin.Client, name string) (destination, error) {
	topic, err := api.GetTopic(ctx, name, nil)
	switch {
	case err != nil:
		return destination{}, err
	case topic == nil: // If that were kept as a success, a topic that is created next would not be checked.
		return destination{}, errors.New("no queue or topic has this name")
	case topic.Status == nil: // The SDK reports a queue as a topic without properties.
		return destination{}, nil
	}
	d := destination{isTopic: true}
	for pages := api.NewListSubscriptionsPager(name, nil); pages.More(); {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return destination{}, err
		}
		d.subscriptions = append(d.subscriptions, page.Subscriptions...)
	}
	return d, nil
}
