package service

import (
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
)

// These are the usage percentages at which a node reports a warning; deploy/alerts.yaml has the
// same thresholds. The memory threshold is lower, because garbage and in-flight requests need space
// in addition to the live heap.
const (
	quotaWarningPercent  = 80
	memoryWarningPercent = 70
)

// Usage is how much of a limited resource is in use. A Limit of 0 means that there is no limit or
// that it is unknown.
type Usage struct{ Used, Limit uint64 }

func (u Usage) percent() uint64 {
	if u.Limit == 0 {
		return 0
	}
	return 100 * u.Used / u.Limit
}

// Warning is a condition that needs an operator's attention, although the node may be ready.
type Warning struct {
	// Name identifies the warning. For a quota, it is the setting's name, with the suffix
	// "_projected" if the warning is about projected usage. docs/operations/monitoring.md lists all
	// names.
	Name    string
	Message string
	// Exhausted reports that a limit has been reached, not just approached.
	Exhausted bool
}

// Warnings returns the node's current warnings, one for each cause.
func (s *Service) Warnings() []Warning { return s.warnings(onePerCause) }

// warnings returns the current warnings. The choose function selects among those about limits.
func (s *Service) warnings(choose func([]limitWarning) []Warning) (list []Warning) {
	if q := s.started.Load(); q != nil {
		list = append(stateWarnings(q.replica, q.usage.lastSample(), s.self.Version, choose), q.disks.warnings()...)
	}
	list = append(list, connectionWarnings(s.budgets)...)
	if m := s.self.memory(); m.percent() >= memoryWarningPercent {
		list = append(list, Warning{Name: "memory", Exhausted: m.Used >= m.Limit, Message: fmt.Sprintf(
			"live data uses %d%% of the memory limit (%d of %d MiB); add memory, or delete data and lower the quotas",
			m.percent(), m.Used>>20, m.Limit>>20)})
	}
	if err := s.audit.Err(); err != nil {
		list = append(list, Warning{Name: "audit_log", Message: fmt.Sprintf(
			"the audit log is unwritable (%v); check its permissions, its mount or reader, and the free disk space", err)})
	}
	if s.self.OutputWarnings != nil {
		list = append(list, s.self.OutputWarnings()...)
	}
	return list
}

// stateWarnings returns the warnings about the replicated state, once the node has caught up.
func stateWarnings(r *replica.Replica, sample usageSample, version string, choose func([]limitWarning) []Warning) []Warning {
	if !r.HasJoined() {
		return nil
	}
	view := r.View()
	limits := slices.Concat(quotaWarnings(usedQuotas(view, sample.largest)),
		projectionWarnings(projectedQuotas(view, sample.projected)), forecastWarnings(sample.forecasts))
	return slices.Concat(choose(limits), pauseWarnings(view), stopWarnings(view),
		clockMarkWarnings(view, r.Clocks().MarkAhead()), lockWarnings(view), tokenWarnings(view.Access(), view.Time()),
		holdWarnings(view, r.Members(), version))
}

func pauseWarnings(view *fsm.State) []Warning {
	if !view.Inbox().AllPaused() && view.Inbox().PauseExceptions() == 0 {
		return nil
	}
	message := "some consumers are paused; list them with 'kvclient inbox consumers', then run 'kvclient inbox resume'"
	if view.Inbox().AllPaused() {
		message = "all consumers are paused unless resumed individually; when it is safe, run 'kvclient inbox resume --all'"
	}
	return []Warning{{Name: "consumers_paused", Message: message}}
}

// lockWarnings identifies a key only by its suffix, because the monitor permission reveals no keys.
func lockWarnings(view *fsm.State) []Warning {
	count, token := view.UnownedQueueKeys()
	if count == 0 {
		return nil
	}
	return []Warning{{Name: "unowned_lock_keys", Message: fmt.Sprintf(
		"keys without a client are in a lock's queue (%d in all; the name of one ends in #%020d); "+
			"such a key holds its lock until you delete it", count, token)}}
}
