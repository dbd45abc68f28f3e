package kvnats

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

// The minimum time between two checks of a stream depends on the result of the first.
const (
	recheckInterest = 5 * time.Second
	recheckOthers   = time.Minute
	recheckFailed   = 10 * time.Second
	recheckDenied   = 10 * time.Minute // The server logs each request that it denies.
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
	denied := err != nil && m.lookupDenied()
	pause := recheckOthers
	switch {
	case denied:
		pause = recheckDenied
	case err != nil:
		pause = recheckFailed
	case i.stream.Retention == jetstream.InterestPolicy:
		pause = recheckInterest
	}
	m.mu.Lock()
	subjects := s.subjects
	*s = monitoredStream{subjects: map[string]bool{}, earliest: time.Now().Add(pause)}
	m.mu.Unlock()
	switch {
	case err == nil:
		m.report(i, subjects)
		m.reportReplacement(i.stream)
	case m.lookups.JetStream.Conn().IsClosed(), errors.Is(err, jetstream.ErrStreamNotFound):
	case denied:
		m.logger.Info("cannot verify that a NATS stream keeps its events; that needs "+lookupPermissions,
			"stream", stream, "err", err)
	default:
		m.logger.Info("cannot verify that a NATS stream keeps its events; retrying", "stream", stream, "err", err)
		for subject := range subjects {
			m.note(stream, subject)
		}
	}
}

// lookupDenied tells a denied lookup from a lost one. Both time out, but the server reports a denial
// on the connection.
func (m *discardMonitor) lookupDenied() bool {
	err := m.lookups.JetStream.Conn().LastError()
	return errors.Is(err, nats.ErrPermissionViolation) &&
		(strings.Contains(err.Error(), ".STREAM.INFO.") || strings.Contains(err.Error(), ".CONSUMER.LIST."))
}

func (m *discardMonitor) reportReplacement(stream jetstream.StreamConfig) {
	if stream.MaxMsgsPerSubject <= 0 || stream.DiscardNewPerSubject {
		return
	}
	if ok, _ := m.warnings.Allow(stream.Name, time.Now()); ok {
		m.logger.Warn("a NATS stream discards a subject's oldest events, even unread ones, at its MaxMsgsPerSubject; "+
			"remove that limit, or set DiscardNew and DiscardNewPerSubject",
			"stream", stream.Name, "limit", stream.MaxMsgsPerSubject)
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
