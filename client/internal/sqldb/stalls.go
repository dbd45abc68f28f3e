package sqldb

import (
	"database/sql"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
)

// promptBegin is the response time below which a BEGIN has evidently passed the overdue ones.
const promptBegin = beginPatience / 2

// stalls decides which overdue transactions may abandon their connections. PgBouncer keeps an
// abandoned client in its queue, so one goes first, and the others follow only if that has helped.
type stalls struct {
	pool   *sql.DB
	logger *slog.Logger
	latest atomic.Pointer[trial]

	mu       sync.Mutex
	warnedAt time.Time
}

// trial records what has happened since one transaction gave up. Any transaction can report that,
// because a full pool gives the new connection to an arbitrary one.
type trial struct {
	start               time.Time
	length              time.Duration
	connected, answered atomic.Bool
}

// waiter is one attempt to begin a transaction.
type waiter struct {
	timer       *time.Timer
	ended       atomic.Bool
	connectedIn atomic.Pointer[trial]
}

func (w *waiter) stop() (inTime bool) { return w.timer.Stop() || !w.ended.Swap(true) }

// watch calls giveUp when the limit has passed and it is the caller's turn, unless stop comes first.
func (s *stalls) watch(limit time.Duration, giveUp func()) *waiter {
	w := new(waiter)
	w.timer = time.AfterFunc(limit, func() {
		since := time.Now().Add(-limit)
		for !w.ended.Load() && !s.mayGiveUp(w, since) {
			time.Sleep(slowConnect)
		}
		if !w.ended.Swap(true) {
			giveUp()
		}
	})
	return w
}

func (s *stalls) mayGiveUp(w *waiter, waitingSince time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	length := 2 * beginPatience
	switch last := s.latest.Load(); {
	case last == nil:
	case last.answered.Load():
		if waitingSince.Before(last.start) && w.connectedIn.Load() != last {
			return true
		}
	case last.connected.Load() || !s.poolIsFull():
		if time.Since(last.start) < last.length {
			return false
		}
		length = 2 * last.length
	default: // One that was only waiting for a full pool has made no room for a new connection.
		if time.Since(last.start) < slowConnect {
			return false
		}
		length = last.length
	}
	s.latest.Store(&trial{start: time.Now(), length: length})
	s.warn(time.Since(waitingSince))
	return true
}

func (s *stalls) poolIsFull() bool {
	stats := s.pool.Stats()
	return stats.WaitCount > 0 && stats.InUse == stats.MaxOpenConnections
}

func (s *stalls) warn(elapsed time.Duration) {
	if time.Since(s.warnedAt) >= time.Minute {
		s.warnedAt = time.Now()
		s.logger.Warn("a transaction has not begun; trying another connection, because a proxy may have dropped "+
			"this one, unless a pool is full or paused", "elapsed", elapsed.Round(time.Second))
	}
}
