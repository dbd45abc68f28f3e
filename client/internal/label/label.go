// Package label bounds the text that describes a message in logs and records.
package label

import (
	"strings"

	"github.com/kvonce/kvonce/internal/state/inboxlimits"
)

// Text truncates text to fit a label and removes invalid UTF-8, so that protobuf, the cluster and
// every database accept it.
func Text(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), inboxlimits.LabelBytes)], "")
}

// LogArgs returns the attributes that identify a message in a log, followed by args.
func LogArgs(key, correlationID string, args ...any) []any {
	return append([]any{"key", Text(key), "correlation", Text(correlationID)}, args...)
}
