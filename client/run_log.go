package client

import (
	"log/slog"
	"time"

	"github.com/kvonce/kvonce/internal/logthrottle"
)

// throttledLog demotes repeated warnings to debug level, because an outage affects thousands of
// messages at once.
type throttledLog struct {
	logger   *slog.Logger
	throttle logthrottle.Throttle
}

// warn logs a warning. The text argument identifies the kind of warning, so it must be a constant.
func (l *throttledLog) warn(text string, args ...any) {
	switch ok, suppressed := l.throttle.Allow(text, time.Now()); {
	case !ok:
		l.logger.Debug(text, args...)
	case suppressed > 0:
		l.logger.Warn(text, append(args, "suppressed", suppressed)...)
	default:
		l.logger.Warn(text, args...)
	}
}
