package typed

import (
	"slices"
	"strings"
	"time"
)

// The accepted formats of a time, once a space after the date is replaced by T.
var (
	zonedLayouts    = []string{time.RFC3339, "2006-01-02T15:04Z07:00", "2006-01-02T15:04:05Z0700", "2006-01-02T15:04:05Z07"}
	zonelessLayouts = []string{"2006-01-02T15:04:05", "2006-01-02T15:04", time.DateOnly}
)

// Time parses RFC 3339 and its usual variations, and reports whether text names a zone. A time
// without one is UTC. For invalid text, it returns the zero time.
func Time(text string) (_ time.Time, zoned bool) {
	text = strings.ToUpper(strings.TrimSpace(text))
	text, utc := strings.CutSuffix(text, " UTC")
	text = strings.ReplaceAll(strings.Replace(text, " ", "T", 1), " ", "")
	for i, layout := range slices.Concat(zonedLayouts, zonelessLayouts) {
		if t, err := time.Parse(layout, text); err == nil {
			return t, utc || i < len(zonedLayouts)
		}
	}
	return time.Time{}, false
}
