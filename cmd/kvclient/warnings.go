package main

import (
	"cmp"
	"slices"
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
		if isAboutQuota(w.GetName()) {
			quotaMessages[w.GetName()] = message
		}
		list = append(list, message+" ["+w.GetName()+"]")
	}
	return list
}

func isAboutQuota(warning string) bool {
	return slices.ContainsFunc(fsm.SettingInfos(), func(s fsm.SettingInfo) bool {
		return warning == s.Name || strings.HasPrefix(warning, s.Name+"_")
	})
}

func splitCluster(s *kvoncev1.StatusResponse) bool { return s.GetConflictingCluster() != "" }
