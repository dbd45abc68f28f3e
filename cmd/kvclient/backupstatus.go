package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// normalBackupLag is how far a healthy backup can be behind, just after a leader change.
const normalBackupLag = 5 * time.Second

// showContinuousBackup prints a line for each node that has a continuous backup. Nodes with the
// same view share a line.
func (a *app) showContinuousBackup(all []nodeStatus) {
	var seen []string
	paragraph := "\n"
	for _, s := range all {
		text := backupSummaryOf(s.response)
		if text == "" || slices.Contains(seen, text) {
			continue
		}
		nodes := nodesWhere(all, func(r *kvoncev1.StatusResponse) bool { return backupSummaryOf(r) == text })
		a.printf("%sContinuous backup on %s: %s.\n", paragraph, nodes, text)
		seen, paragraph = append(seen, text), ""
	}
}

// backupSummaryOf describes a node's continuous backup, or returns "" if it has none.
func backupSummaryOf(r *kvoncev1.StatusResponse) string {
	b := r.GetContinuousBackup()
	if b == nil {
		return ""
	}
	lag := time.Duration(b.GetLagMs()) * time.Millisecond
	state := b.GetState()
	if state == "current" && lag > normalBackupLag {
		state = "lagging"
	}
	parts := []string{state, fmt.Sprintf("%s behind", lag.Round(100*time.Millisecond))}
	if b.GetBaseUnixMs() > 0 {
		parts = append(parts, "base from "+time.UnixMilli(b.GetBaseUnixMs()).UTC().Format(time.RFC3339))
	}
	if b.GetContested() {
		parts = append(parts, "still shipping")
	}
	if b.GetWritingBase() {
		parts = append(parts, "writing a base")
	}
	if b.GetEncrypted() {
		parts = append(parts, "encrypted")
	}
	text := strings.Join(append(parts, "in "+b.GetLocation()), ", ")
	if b.GetError() != "" {
		text += "; the last attempt failed: " + b.GetError()
	}
	return text
}
