package kvnats

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

// The minimum time between two checks of a stream depends on the result of the first.
const (
	recheckInterest = 5 * time.Second
	recheckOthers   = time.Minute
	recheckFailed   = 10 * time.Minute // The server logs each request that it denies.
	// maxNotedSubjects bounds the memory of a stream whose subjects contain IDs.
	maxNotedSubjects = 1024
)

// discardMonitor warns if a stream discards the events that it confirms. It checks in the background,
// because a server does not respond to a lookup that the user may not make.
type discardMonitor struct {
	lookups  Config
	logger   *slog.Logger
	warnings logthrottle.Throttle

	mu      sync.Mutex
	streams map[string]*monitoredStream
}

type monitoredStream struct {
	subjects  map[string]bool // published since the last check
	scheduled bool
	earliest  time.Time // of the next check
}

func newDiscardMonitor(lookups Config, logger *slog.Logger) *discardMonitor {
	return &discardMonitor{lookups: lookups, logger: logger, streams: map[string]*monitoredStream{}}
}

// note records a confirmed event for the next check of its stream.
func (m *discardMonitor) note(stream, subject string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.streams[stream]
	if s == nil {
		s = &monitoredStream{subjects: map[string]bool{}}
		m.streams[stream] = s
	}
	if len(s.subjects) < maxNotedSubjects {
		s.subjects[subject] = true
	}
	if !s.scheduled {
		s.scheduled = true
		time.AfterFunc(time.Until(s.earliest), func() { m.check(stream, s) })
	}
}

func (m *discardMonitor) check(stream string, s *monitoredStream) {
	i, err := m.lookups.describeInterest(context.Background(), stream)
	pause := recheckOthers
	if err != nil {
		pause = recheckFailed
	} else if i.stream.Retention == jetstream.InterestPolicy {
		pause = recheckInterest
	}
	m.mu.Lock()
	subjects := s.subjects
	*s = monitoredStream{subjects: map[string]bool{}, earliest: time.Now().Add(pause)}
	m.mu.Unlock()
	if err == nil {
		m.report(i, subjects)
	} else if !m.lookups.JetStream.Conn().IsClosed() {
		m.logger.Info("cannot verify that a NATS stream keeps its events; that needs "+lookupPermissions,
			"stream", stream, "err", err)
	}
}

func (m *discardMonitor) report(i interest, subjects map[string]bool) {
	for subject := range subjects {
		if !i.discards(subject) {
			continue
		}
		if ok, _ := m.warnings.Allow(i.stream.Name, time.Now()); ok {
			m.logger.Warn("a NATS stream discards events, because it has interest retention and no consumer for their "+
				"subject; create the consumer, or keep them with kvnats.PublisherOptions.RequireConsumer",
				"stream", i.stream.Name, "subject", subject)
		}
		return
	}
}
