package nonblock

import (
	"bytes"
	"cmp"
	"io"
	"sync"
	"time"
)

const (
	// maxQueuedBytes holds several thousand typical log lines.
	maxQueuedBytes = 1 << 20
	// lastWordsBytes is how much of the end of the log Close still tries to write to a slow reader.
	lastWordsBytes = 4 << 10
)

// Log is an io.Writer for log lines that never blocks. It queues each line for a goroutine that
// writes to the destination. If the queue is full, it drops the oldest lines, because the newest
// ones explain the current state or the reason for an exit. The stack trace of a crash bypasses the
// queue, so a process that crashes while standard error is blocked hangs instead of exiting.
type Log struct {
	out     io.Writer
	writing Monitor
	done    chan struct{}

	mu      sync.Mutex
	wake    *sync.Cond
	lines   [][]byte
	size    int
	dropped uint64
	err     error // from the last write
	closed  bool
}

// NewLog returns a Log that writes to out. The caller must close it.
func NewLog(out io.Writer) *Log {
	l := &Log{out: out, done: make(chan struct{})}
	l.wake = sync.NewCond(&l.mu)
	go l.drain()
	return l
}

// Write implements io.Writer. It never fails.
func (l *Log) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.closed {
		l.lines, l.size = append(l.lines, bytes.Clone(line)), l.size+len(line)
		l.trim(maxQueuedBytes)
		l.wake.Signal()
	}
	return len(line), nil
}

// trim drops the oldest lines until the rest fit in limit. It always keeps the newest line.
func (l *Log) trim(limit int) {
	for l.size > limit && len(l.lines) > 1 {
		l.pop()
		l.dropped++
	}
}

func (l *Log) pop() []byte {
	line := l.lines[0]
	l.lines[0] = nil
	l.lines, l.size = l.lines[1:], l.size-len(line)
	return line
}

// drain writes one line at a time, so that lines stay whole on a pipe that has other writers.
func (l *Log) drain() {
	defer close(l.done)
	for line, ok := l.next(); ok; line, ok = l.next() {
		l.writing.Begin(Patience)
		_, err := l.out.Write(line)
		l.writing.End()
		l.mu.Lock()
		if l.err = err; err != nil {
			l.dropped++
		}
		l.mu.Unlock()
	}
}

// next waits for a line. It returns false once the log is closed and empty.
func (l *Log) next() ([]byte, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for len(l.lines) == 0 {
		if l.closed {
			return nil, false
		}
		l.wake.Wait()
	}
	return l.pop(), true
}

// Dropped returns the number of lines that did not fit in the queue or could not be written.
func (l *Log) Dropped() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.dropped
}

// Err returns an error if the current write is stalled or the last one failed.
func (l *Log) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return cmp.Or(l.writing.Err(), l.err)
}

// Close waits up to Grace for the queued lines to be written, and returns the error of the last
// completed write. Halfway through, it skips to the last lines, so that a slow reader still gets
// the reason for the exit.
func (l *Log) Close() error {
	l.mu.Lock()
	l.closed = true
	l.wake.Signal()
	l.mu.Unlock()
	skip := time.AfterFunc(Grace/2, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.trim(lastWordsBytes)
	})
	defer skip.Stop()
	select {
	case <-l.done:
	case <-time.After(Grace):
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}
