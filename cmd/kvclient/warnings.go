package main

import (
	"strings"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// showWarnings prints each alarm and warning once, with the nodes that report it.
func (a *app) showWarnings(all []nodeStatus) {
	var messages []string
	nodes := map[string][]string{}
	for _, s := range all {
		for _, message := range warningsOf(s.response) {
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

func warningsOf(s *kvoncev1.StatusResponse) (list []string) {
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
		list = append(list, w.GetMessage()+" ["+w.GetName()+"]")
	}
	return list
}

func splitCluster(s *kvoncev1.StatusResponse) bool { return s.GetConflictingCluster() != "" }
