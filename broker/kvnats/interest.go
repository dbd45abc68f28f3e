package kvnats

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

// interest describes which subjects a stream keeps. The confirmation of a message does not say.
type interest struct {
	stream  jetstream.StreamConfig
	filters []string // of all its consumers, if it has interest retention
}

func (c Config) describeInterest(ctx context.Context, name string) (interest, error) {
	stream, err := c.stream(ctx, name)
	if err != nil {
		return interest{}, err
	}
	i := interest{stream: stream.CachedInfo().Config}
	if i.stream.Retention != jetstream.InterestPolicy {
		return i, nil
	}
	ctx, cancel := c.requestContext(ctx)
	defer cancel()
	consumers := stream.ListConsumers(ctx)
	for consumer := range consumers.Info() {
		switch config := consumer.Config; {
		case len(config.FilterSubjects) > 0:
			i.filters = append(i.filters, config.FilterSubjects...)
		case config.FilterSubject != "":
			i.filters = append(i.filters, config.FilterSubject)
		default:
			i.filters = append(i.filters, ">")
		}
	}
	return i, consumers.Err()
}

func (i interest) discards(subject string) bool {
	switch {
	case i.stream.Retention != jetstream.InterestPolicy:
		return false
	case i.stream.SubjectTransform != nil || !matchesAny(i.stream.Subjects, subject):
		return len(i.filters) == 0 // The filters apply to a rewritten subject.
	}
	return !matchesAny(i.filters, subject)
}

func matchesAny(filters []string, subject string) bool {
	tokens := strings.Split(subject, ".")
	return slices.ContainsFunc(filters, func(filter string) bool {
		patterns := strings.Split(filter, ".")
		for i, pattern := range patterns {
			if i == len(tokens) || (pattern != tokens[i] && pattern != "*" && pattern != ">") {
				return false
			}
		}
		return len(patterns) == len(tokens) || patterns[len(patterns)-1] == ">"
	})
}

// interestGuard implements PublisherOptions.RequireConsumer. It checks before an event is published,
// because a consumer that is found afterwards may be newer than the event.
type interestGuard struct {
	streams   adapter.Cache[string]   // by subject
	interests adapter.Cache[interest] // by stream
	monitor   *discardMonitor
}

func newInterestGuard(lookups Config, monitor *discardMonitor) *interestGuard {
	return &interestGuard{
		streams:   adapter.Cache[string]{Load: lookups.streamName, MaxAge: time.Second},
		interests: adapter.Cache[interest]{Load: lookups.describeInterest, MaxAge: time.Second},
		monitor:   monitor,
	}
}

const lookupPermissions = "permission to publish to $JS.API.STREAM.INFO.* and $JS.API.CONSUMER.LIST.*"

func (g *interestGuard) check(ctx context.Context, subject string) error {
	name, err := g.streams.Get(ctx, subject)
	var i interest
	if err == nil {
		i, err = g.interests.Get(ctx, name)
	}
	switch {
	case errors.Is(err, jetstream.ErrStreamNotFound):
		return fmt.Errorf("a stream must store this subject: %w", err)
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("no response to a lookup for RequireConsumer; check the server, and the %s, and to "+
			"$JS.API.STREAM.NAMES: %w", lookupPermissions, err)
	case err != nil:
		return explainPublish(err)
	case i.discards(subject):
		return fmt.Errorf("stream %q has interest retention and no consumer for this subject, "+
			"so it would discard the event; create the consumer, or if it exists, check whether its server is down", name)
	}
	g.monitor.reportReplacement(i.stream)
	return nil
}
