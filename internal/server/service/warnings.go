package service

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/health"
)

// Warnings returns the node's current warnings, one for each cause.
func (s *Service) Warnings() []health.Warning { return s.warnings(health.OnePerCause) }

// warnings returns the current warnings. The choose function selects among those about limits.
func (s *Service) warnings(choose func([]health.LimitWarning) []health.Warning) (list []health.Warning) {
	if h := s.started.Load(); h != nil {
		list = append(stateWarnings(h.replica, h.usage.LastSample(), s.self.Version, choose), h.disks.Warnings()...)
	}
	list = append(list, connectionWarnings(s.budgets)...)
	if m := s.self.memory(); m.Percent() >= health.MemoryWarningPercent {
		list = append(list, health.Warning{Name: "memory", Exhausted: m.Used >= m.Limit, Message: fmt.Sprintf(
			"live data uses %d%% of the memory limit (%d of %d MiB); add memory, or delete data and lower the quotas",
			m.Percent(), m.Used>>20, m.Limit>>20)})
	}
	if err := s.audit.Err(); err != nil {
		list = append(list, health.Warning{Name: "audit_log", Message: fmt.Sprintf(
			"the audit log is unwritable (%v); check its permissions, its mount or reader, and the free disk space", err)})
	}
	if s.self.OutputWarnings != nil {
		list = append(list, s.self.OutputWarnings()...)
	}
	return list
}

// stateWarnings returns the warnings about the replicated state, once the node has caught up.
func stateWarnings(
	r *replica.Replica, sample health.UsageSample, version string, choose func([]health.LimitWarning) []health.Warning,
) []health.Warning {
	if !r.HasJoined() {
		return nil
	}
	view := r.View()
	return slices.Concat(choose(sample.Warnings(view)), pauseWarnings(view), stopWarnings(view),
		clockMarkWarnings(view, r.Clocks().MarkAhead()), lockWarnings(view), paceWarnings(r.SlowFollowers()),
		health.TokenWarnings(view.Access(), view.Time()), health.HoldWarnings(view, r.Members(), version))
}

func pauseWarnings(view *fsm.State) []health.Warning {
	if !view.Inbox().AllPaused() && view.Inbox().PauseExceptions() == 0 {
		return nil
	}
	message := "some consumers are paused; list them with 'kvclient inbox consumers', then run 'kvclient inbox resume'"
	if view.Inbox().AllPaused() {
		message = "all consumers are paused unless resumed individually; when it is safe, run 'kvclient inbox resume --all'"
	}
	return []health.Warning{{Name: "consumers_paused", Message: message}}
}

func paceWarnings(slow []string) []health.Warning {
	if len(slow) == 0 {
		return nil
	}
	return []health.Warning{{Name: "follower_slow", Message: fmt.Sprintf(
		"%s cannot keep up with the log, which slows bulk writes and failovers; check the CPU, disk and network there",
		strings.Join(slow, " and "))}}
}

// lockWarnings identifies a key only by its suffix, because the monitor permission reveals no keys.
func lockWarnings(view *fsm.State) []health.Warning {
	count, token := view.UnownedQueueKeys()
	if count == 0 {
		return nil
	}
	return []health.Warning{{Name: "unowned_lock_keys", Message: fmt.Sprintf(
		"keys without a client are in a lock's queue (%d in all; the name of one ends in #%020d); "+
			"such a key holds its lock until you delete it", count, token)}}
}

// WatchUsage samples disk space, memory and the inbox's growth until ctx is cancelled. Call it
// after Start.
func (s *Service) WatchUsage(ctx context.Context) {
	h := s.started.Load()
	h.disks.Sample()
	// Separate goroutines keep an unresponsive member or a long scan from delaying a measurement.
	var loops sync.WaitGroup
	defer loops.Wait()
	loops.Go(func() { h.disks.RepeatWhileFilling(ctx, func() { h.disks.Sample(); s.adaptToMemory() }) })
	loops.Go(func() { h.disks.SurveyVoters(ctx, s.Describe, h.pollMember) })
	h.usage.Run(ctx, h.disks.Space)
}
