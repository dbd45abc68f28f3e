package kvnats

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

// The time between two lookups of a stream depends on the result of the first.
const (
	recheckInterest = time.Second
	recheckOthers   = time.Minute
	recheckDenied   = 10 * time.Minute // The server logs each request that it denies.
)

const lookupPermissions = "permission to publish to $JS.API.STREAM.INFO.* and $JS.API.CONSUMER.LIST.*"

// interestGuard fails the events that a stream would confirm and discard.
//
// It checks before an event is published where it can, because a consumer that is found afterwards
// may be newer than the event. By default, it learns of a stream from its first confirmation, because
// asking the server for each subject needs a further permission, and is slow if subjects contain IDs.
type interestGuard struct {
	lookups   Config
	required  bool // PublisherOptions.RequireConsumer
	logger    *slog.Logger
	throttle  logthrottle.Throttle
	names     adapter.Cache[string]   // of streams, by subject
	interests adapter.Cache[interest] // by stream

	mu    sync.Mutex
	known map[string]knownStream // by name; unused if required is set
}

// knownStream is what the guard retains from the last lookup of a stream.
type knownStream struct {
	subjects    []string
	exemptUntil time.Time // Its events need no check before this time.
}

func newInterestGuard(js jetstream.JetStream, required bool, logger *slog.Logger) *interestGuard {
	g := &interestGuard{lookups: Config{JetStream: js}, required: required, logger: logger}
	g.names = adapter.Cache[string]{Load: g.lookups.streamName, MaxAge: recheckInterest}
	g.interests = adapter.Cache[interest]{Load: g.lookUp, MaxAge: recheckInterest}
	g.known = map[string]knownStream{}
	return g
}

// checkSubject checks the stream that stores the subject, and returns its name. If that stream is not
// known yet, it returns "".
func (g *interestGuard) checkSubject(ctx context.Context, subject string) (string, error) {
	name, err := g.streamOf(ctx, subject)
	if err != nil || name == "" {
		return "", g.explainLookup(err)
	}
	return name, g.checkStream(ctx, name, subject)
}

func (g *interestGuard) streamOf(ctx context.Context, subject string) (string, error) {
	if g.required {
		return g.names.Get(ctx, subject)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for name, stream := range g.known {
		if matchesAny(stream.subjects, subject) {
			return name, nil
		}
	}
	return "", nil
}

// checkStream returns an error if the stream discards the subject's events.
func (g *interestGuard) checkStream(ctx context.Context, name, subject string) error {
	if g.isExempt(name) {
		return nil
	}
	i, err := g.interests.Get(ctx, name)
	switch {
	case isUnreadable(err) && !g.required:
		return nil
	case err != nil:
		return g.explainLookup(err)
	case i.discards(subject):
		return fmt.Errorf("stream %q has interest retention and no consumer for this subject, so it discards the event; "+
			"create the consumer, or if it exists, check whether its server is down, or accept the event with "+
			"PublisherOptions.AllowUnroutable if it needs no listener", name)
	}
	return nil
}

func (g *interestGuard) explainLookup(err error) error {
	switch {
	case errors.Is(err, jetstream.ErrStreamNotFound):
		return fmt.Errorf("a stream must store this subject: %w", err)
	case errors.Is(err, errLookupDenied):
		return fmt.Errorf("RequireConsumer needs %s: %w", lookupPermissions, err)
	case errors.Is(err, context.DeadlineExceeded) && g.required:
		return fmt.Errorf("no response to a lookup for RequireConsumer; check the server, and the %s, and to "+
			"$JS.API.STREAM.NAMES: %w", lookupPermissions, err)
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("no response to the lookup of whether the stream keeps the event; check the server, "+
			"or skip the lookup with PublisherOptions.AllowUnroutable: %w", err)
	}
	return explainPublish(err)
}

func (g *interestGuard) isExempt(name string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return time.Now().Before(g.known[name].exemptUntil)
}

// lookUp reads a stream's settings and consumers, and logs what an operator should know of them.
func (g *interestGuard) lookUp(ctx context.Context, name string) (interest, error) {
	i, err := g.lookups.describeInterestUnlessDenied(ctx, name)
	if err == nil {
		g.warnOfReplacement(i.stream)
	}
	if g.required {
		return i, err
	}
	if isUnreadable(err) && g.mayLog("unreadable", name) {
		g.logger.Info("cannot verify that a NATS stream keeps its events; that needs "+lookupPermissions+
			" in the stream's account and domain", "stream", name, "err", err)
	}
	g.remember(name, i.stream, err)
	return i, err
}

// remember records the result of a lookup.
func (g *interestGuard) remember(name string, stream jetstream.StreamConfig, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case errors.Is(err, errLookupDenied):
		g.known[name] = knownStream{exemptUntil: time.Now().Add(recheckDenied)}
	case isUnreadable(err):
		delete(g.known, name)
	case err != nil: // The earlier result still tells which subjects the stream stores.
	case stream.Retention == jetstream.InterestPolicy:
		g.known[name] = knownStream{subjects: stream.Subjects}
	default:
		g.known[name] = knownStream{subjects: stream.Subjects, exemptUntil: time.Now().Add(recheckOthers)}
	}
}

// warnOfReplacement fails no event, because the stream does store each one, and keeping only a
// subject's latest events may be intended.
func (g *interestGuard) warnOfReplacement(stream jetstream.StreamConfig) {
	if stream.MaxMsgsPerSubject > 0 && !stream.DiscardNewPerSubject && g.mayLog("replacement", stream.Name) {
		g.logger.Warn("a NATS stream discards a subject's oldest events, even unread ones, at its MaxMsgsPerSubject; "+
			"remove that limit, or set DiscardNew and DiscardNewPerSubject",
			"stream", stream.Name, "limit", stream.MaxMsgsPerSubject)
	}
}

func (g *interestGuard) mayLog(cause, stream string) bool {
	allowed, _ := g.throttle.Allow(cause+" "+stream, time.Now())
	return allowed
}
