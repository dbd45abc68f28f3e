package main

import (
	"cmp"
	"strings"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// showWarnings prints each alarm and warning once, with the nodes that report it.
func (a *app) showWarnings(all []nodeStatus) {
	var messages []string
	nodes := map[string][]string{}
	quotaMessages := map[string]string{}
	for _, s := range all {
		for _, message := range warningsOf(s.response, quotaMessages) {
			if nodes[message] == nil {
				messages = append(messages, message)
			}
			nodes[message] = append(nodes[message], s.id)
		}
	}
	for _, message := range messages {
		a.printf("\nWarning from %s: %s.\n", strings.Join(nodes[message], ", "), message)
	}
}

// warningsOf returns a node's alarms and warnings. Quotas are cluster-wide, but each node measures
// slightly different figures, so quotaMessages keeps the first message of each such warning.
func warningsOf(s *kvoncev1.StatusResponse, quotaMessages map[string]string) (list []string) {
	if splitCluster(s) {
		list = append(list, "split-cluster alarm: "+s.GetConflictingCluster())
	}
	if s.GetDigestAlarm() {
		list = append(list, "digest alarm: the voters have different states and no quorum agrees")
	}
	if s.GetClockAlarm() {
		list = append(list, "clock alarm: the wall clock is off by more than max_clock_skew_ms")
	}
	for _, w := range s.GetWarnings() {
		message := cmp.Or(quotaMessages[w.GetName()], w.GetMessage())
		if quotaOf(w) != "" {
			quotaMessages[w.GetName()] = message
		}
		list = append(list, message+" ["+w.GetName()+"]")
	}
	return list
}

// quotaOf returns the name of the quota that a warning is about, or "".
func quotaOf(w *kvoncev1.Warning) string {
	for _, suffix := range []string{"", "_full_soon", "_filling", "_projected"} {
		name := strings.TrimSuffix(w.GetName(), suffix)
		if _, isSetting := fsm.SettingByName(name); isSetting {
			return name
		}
	}
	return ""
}

// firstQuotaWarning returns the most urgent warning about a quota, which the status prints first. It
// returns nil if there is none.
func firstQuotaWarning(statuses []*kvoncev1.StatusResponse) *kvoncev1.Warning {
	for _, status := range statuses {
		for _, w := range status.GetWarnings() {
			if quotaOf(w) != "" {
				return w
			}
		}
	}
	return nil
}

func splitCluster(s *kvoncev1.StatusResponse) bool { return s.GetConflictingCluster() != "" }
