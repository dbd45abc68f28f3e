//go:build linux

package scenario

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// surveyInterval is how often the nodes are polled for the current leader.
	surveyInterval   = 250 * time.Millisecond
	surveysPerDigest = 4 // digests are recorded on every 4th survey
	// moreFiles and moreGoroutines limit how much a node's open files and goroutines may increase
	// during a run. The limits allow for the members and clients that the node knows by the end,
	// but not for a leak per request or connection.
	moreFiles, moreGoroutines = 40, 80
)

// leakTimeout is how long a node may take to release the resources of closed clients.
const leakTimeout = 15 * time.Second

var quiet = slog.New(slog.DiscardHandler)

// monitor records leaders, digests and snapshot restores until ctx is done.
func (m *harness) monitor(ctx context.Context) {
	leaders := map[string]uint64{}
	restores := map[string]uint64{}
	surveyor := m.cluster.Surveyor()
	defer surveyor.Close()
	tick := time.NewTicker(surveyInterval)
	defer tick.Stop()
	for i := 0; ; i++ {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		all := surveyor.Survey(ctx)
		for id, s := range all {
			if len(s.GetIncarnation()) == 0 || m.cluster.Node(id).Standalone() {
				delete(all, id) // the node is not a member of this cluster
				continue
			}
			if s.GetRole() == "leader" && leaders[id] != s.GetTerm() {
				leaders[id] = s.GetTerm()
				m.recorder.Event(history.Event{Type: history.Leader, Node: id, Term: s.GetTerm()})
			}
		}
		if i%surveysPerDigest == 0 {
			for id, s := range all {
				if !s.GetRestricted() { // unauthenticated callers are not shown the digest
					m.recorder.Event(digestOf(id, s))
				}
			}
			m.countRestores(ctx, restores)
		}
	}
}

func digestOf(id string, s *kvoncev1.StatusResponse) history.Event {
	return history.Event{Type: history.Digest, Node: id, Index: s.GetAppliedIndex(), Digest: s.GetDigest(),
		Cluster: fmt.Sprintf("%x", s.GetIncarnation())}
}

// countRestores records an event for each snapshot restored since the previous call. The node's
// counter starts at 0 in each process.
func (m *harness) countRestores(ctx context.Context, restores map[string]uint64) {
	for _, n := range m.cluster.Nodes() {
		if !n.Running() {
			continue
		}
		// The timeout is short because this call delays polling for the leader.
		brief, cancel := context.WithTimeout(ctx, time.Second)
		s, err := n.Details(brief)
		cancel()
		if err != nil {
			continue
		}
		key := fmt.Sprint(n.ID(), "/", n.State().PID)
		for ; restores[key] < s.GetRestores(); restores[key]++ {
			m.recorder.Event(history.Event{Type: history.Restored, Node: n.ID(), Index: s.GetSnapshotIndex()})
		}
	}
}

// recordDigests waits until all nodes have the same applied index, and records their digests at
// that index. Nodes that exit are restarted as usual. Clients are no longer writing, but abandoned
// clients may still expire in the meantime.
func recordDigests(ctx context.Context, e *fault.Env) error {
	for ctx.Err() == nil {
		if err := fault.Supervise(ctx, e); err != nil {
			return err
		}
		all := e.Cluster.Survey(ctx)
		indexes := map[uint64]bool{}
		for _, s := range all {
			indexes[s.GetAppliedIndex()] = true
		}
		if len(indexes) == 1 && len(all) == len(e.Cluster.Nodes())-len(e.Retired) {
			for id, s := range all {
				e.Recorder.Event(digestOf(id, s))
			}
			return nil
		}
		workload.Sleep(ctx, 50*time.Millisecond)
	}
	return &fault.Misbehaviour{Text: "the nodes did not converge on the same log index"}
}

// usage returns the resource usage of each running node.
func (m *harness) usage(ctx context.Context) (map[string]cluster.Usage, error) {
	all := map[string]cluster.Usage{}
	for _, n := range m.cluster.Nodes() {
		if !n.Running() {
			continue
		}
		u, err := n.Usage(ctx)
		if err != nil {
			return nil, err
		}
		all[n.ID()] = u
	}
	return all, nil
}

// checkLeaks waits until every node uses about as many resources as the first node did before the
// traffic began. It records a violation if the wait times out.
func (m *harness) checkLeaks(ctx context.Context, before map[string]cluster.Usage) {
	base := before[m.cluster.Nodes()[0].ID()]
	if m.scenario.Accidents {
		// For each peer, a node keeps as many idle workers as that peer has forwarded calls at
		// once.
		base.Goroutines += writers * (len(before) - 1)
	}
	// A query uses the outer context, so that the last attempt reports the leak and not a timeout.
	err := fault.Until(ctx, leakTimeout, func(context.Context) error {
		after, err := m.usage(ctx)
		for id, u := range after {
			if u.Files > base.Files+moreFiles || u.Goroutines > base.Goroutines+moreGoroutines {
				err = errors.Join(err, fmt.Errorf("%s uses %+v at the end of the run, compared with %+v at the start", id, u, base))
			}
		}
		return err
	})
	if err != nil {
		m.violations = append(m.violations, err.Error())
	}
}

var forbiddenLogLine = regexp.MustCompile(`^panic:|DATA RACE|^fatal error:|level=ERROR.*(?:ALARM|digest)|level=ERROR.*; every node skips`)

// clockAlarm matches the clock skew alarm, which is expected only if a fault has skewed the clocks.
var clockAlarm = regexp.MustCompile(`clock skew exceeds`)

// gapAlarm matches the alarm about a gap in the continuous backup, which the backup scenario
// causes.
var gapAlarm = regexp.MustCompile(`continuous backup has a gap`)

// clocksWereSkewed reports whether the run injected a clock fault.
func (m *harness) clocksWereSkewed() bool {
	_, events := m.recorder.History()
	return slices.ContainsFunc(events, func(e history.Event) bool {
		return e.Fault == "clock" || e.Fault == "drift" || e.Fault == history.ExcessiveDrift
	})
}

// forbiddenLogLines returns the lines of a node's log that indicate a bug.
func (m *harness) forbiddenLogLines(n *cluster.Node) (lines []string) {
	skewed := m.clocksWereSkewed()
	f, err := os.Open(n.LogPath())
	if err != nil {
		return nil // the node never started
	}
	defer func() { _ = f.Close() }() // the file was only read
	scanner := bufio.NewScanner(f)
	scanner.Buffer(nil, 1<<20)
	for scanner.Scan() {
		line := scanner.Text()
		expected := (skewed && clockAlarm.MatchString(line)) || (m.scenario.Backup && gapAlarm.MatchString(line))
		if forbiddenLogLine.MatchString(line) && !expected {
			lines = append(lines, n.ID()+": "+withRaceReport(line, scanner))
		}
	}
	return lines
}

// withRaceReport returns line, followed by the rest of the race detector's report if line starts
// one. A race may not occur again, so the verdict must show its stack traces.
func withRaceReport(line string, rest *bufio.Scanner) string {
	if !strings.Contains(line, "DATA RACE") {
		return line
	}
	report := []string{line}
	for rest.Scan() && !strings.HasPrefix(rest.Text(), "==========") {
		report = append(report, rest.Text())
	}
	return strings.Join(report, "\n")
}
