package logthrottle

import (
	"log/slog"
	"sync"
	"time"
)

// Counter logs an event that is normal for some programs and a problem for others, so its warnings
// must be rare. The zero value is ready, and is safe for concurrent use.
type Counter struct {
	mu              sync.Mutex
	count, reported int64
	due             time.Time
}

// Log logs an occurrence at the info level, or as a warning with the total count and the remedy. It
// warns at most once an hour, unless the count has grown tenfold, which shows the size of a burst.
func (c *Counter) Log(log *slog.Logger, text, remedy string) {
	if count, warn := c.add(time.Now()); warn {
		log.Warn(text, "count", count, "remedy", remedy)
	} else {
		log.Info(text)
	}
}

func (c *Counter) add(now time.Time) (count int64, warn bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.count++
	if c.count < 10*c.reported && now.Before(c.due) {
		return c.count, false
	}
	c.reported, c.due = c.count, now.Add(time.Hour)
	return c.count, true
}
