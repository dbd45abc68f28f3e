package kvnats

import (
	"context"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"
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
