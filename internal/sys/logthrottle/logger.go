package logthrottle

import (
	"log/slog"
	"time"
)

// Logger demotes repeated warnings to debug level, because an outage affects thousands of messages
// at once.
type Logger struct {
	// Unthrottled receives the warnings. Use it directly for a line that must never be suppressed.
	Unthrottled *slog.Logger
	throttle    Throttle
}

// Warn logs a warning. The text argument identifies the kind of warning, so it must be a constant.
func (l *Logger) Warn(text string, args ...any) {
	switch ok, suppressed := l.throttle.Allow(text, time.Now()); {
	case !ok:
		l.Unthrottled.Debug(text, args...)
	case suppressed > 0:
		l.Unthrottled.Warn(text, append(args, "suppressed", suppressed)...)
	default:
		l.Unthrottled.Warn(text, args...)
	}
}
