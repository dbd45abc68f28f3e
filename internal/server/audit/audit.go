// Package audit writes the audit log, one JSON object per line.
package audit

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/kvonce/kvonce/internal/sys/nonblock"
	"github.com/kvonce/kvonce/internal/sys/writable"
)

const (
	// maxPendingBytes limits the size of the lines that are buffered in memory while the disk is
	// slow.
	maxPendingBytes = 16 << 20
	// refusedBurst and refusedPerSecond are the burst size and the sustained rate, in bytes, at
	// which rejected requests are logged. The rate amounts to 22 MB per day.
	refusedBurst     = 1 << 20
	refusedPerSecond = 256
	// flushInterval is how often the log reports the number of dropped events and retries a failed
	// write.
	flushInterval = 10 * time.Second
)

// Refused is the outcome of rejected requests. Such events are rate limited, because any caller can
// cause them.
const Refused = "REFUSED"

// Event records a request and its outcome. It never contains a value, token or secret.
type Event struct {
	Time time.Time `json:"time"`
	Node string    `json:"node"`
	// User is empty if the caller is not authenticated.
	User string `json:"user"`
	// Address is the caller's network address, or "local" for "kvnode admin" and scheduled backups.
	Address string `json:"address"`
	// ClientID is the registered client that sent a write, or 0.
	ClientID uint64 `json:"client_id,omitempty"`
	Action   string `json:"action"`
	// About names the objects that the action applies to:
	//   - "settings set": each setting and value.
	//   - "role set", "role delete", "user set", "user delete": the name, and its new permissions
	//     or roles.
	//   - "token create", "token delete": the user (on creation), and a prefix of the token's hash.
	//   - "auth enable", "auth disable", "snapshot save", "admin clear-alarm", "admin backup-base",
	//     "admin backup-off", "clock reset-mark", "inbox pause-all", "inbox resume-all": nothing.
	//   - "admin backup-resume": the directory of the objects that were set aside, if any.
	//   - "clients expire": the client IDs.
	//   - "member" with "add", "update", "promote", "remove" or "transfer-leader": the node and any
	//     address.
	//   - "inbox" with "resolve", "retry", "redrive", "discard", "stop" or "unstop": the consumer
	//     and the message, followed by any verdict, new message key or new fingerprint.
	//   - "inbox pause", "inbox resume", "inbox consumer": the consumer. The last adds each value
	//     that was specified, or "default" for a reset.
	//   - "inbox import", "inbox export": the consumer and the number of items, for each request.
	//     An import adds how many it imported.
	//   - "write": all keys of the request, including those that it only compares or reads. The
	//     range "a..b" excludes b.
	//   - "message": the consumer, message and keys of a worker's request. A batch has one such
	//     event per message.
	//   - "batch": the consumer. A denied batch has only this event.
	//   - "read", "client", "clients", "clients show", "locks", "settings list": the keys,
	//     consumer, client ID or path.
	//
	// The actions of the last four items are logged only when access is denied. [Options.Writes]
	// adds writes and messages.
	About []string `json:"about,omitempty"`
	// Outcome and Code are copied from the response.
	Outcome string `json:"outcome,omitempty"`
	Code    string `json:"code,omitempty"`
	// Status is the resulting status of an inbox message.
	Status string `json:"status,omitempty"`
	// Changes lists the operations that changed keys, in order. Revision is the revision of the key
	// space after them, which a refresh does not raise. A write that failed, or whose outcome is
	// unknown, has no changes.
	Changes  []Change `json:"changes,omitempty"`
	Revision uint64   `json:"revision,omitempty"`
	// Replayed reports that the caller received a stored response. The original's event may have
	// been lost in a crash.
	Replayed bool `json:"replayed,omitempty"`
	// Count is the number of dropped events that a summary line represents.
	Count uint64 `json:"count,omitempty"`
}

// Change describes one operation that changed a key or a range of keys.
type Change struct {
	// Kind is "put", "delete", "delete_range", "increment", "append", "refresh" or "lock".
	Kind string `json:"kind"`
	Key  string `json:"key"`
}

// Options configures a Log.
type Options struct {
	// File is the path to which events are appended, or "-" for standard output. If it is empty,
	// audit logging is disabled.
	File string
	// Writes enables logging of all writes, not only operator and administrator actions.
	Writes bool
}

// Log is an audit log. Events are written only while [Log.Run] is running. A nil *Log means that
// audit logging is disabled.
type Log struct {
	node    string
	options Options
	log     *slog.Logger
	wake    chan struct{}
	writing nonblock.Monitor

	mu             sync.Mutex
	pending        []byte
	refusedLimiter *rate.Limiter
	withheld, lost uint64 // events dropped by the rate limit and by a full buffer, respectively
	lostTotal      uint64 // like the lost field, but never reset
	err            error  // error from the last write
}

// New returns the audit log for a node, or nil if the options disable audit logging. If an option
// is invalid, the error names its flag. The file is not created until Run is called, so that
// checking a configuration creates no files.
func New(node string, o Options, log *slog.Logger) (*Log, error) {
	switch {
	case o.File == "" && o.Writes:
		return nil, errors.New("--audit-writes requires --audit-log")
	case o.File == "":
		return nil, nil
	}
	l := &Log{node: node, options: o, log: log, wake: make(chan struct{}, 1), refusedLimiter: rate.NewLimiter(refusedPerSecond, refusedBurst)}
	if o.File == "-" {
		return l, nil
	}
	err := nonblock.Try(func() error { return writable.File(o.File) })
	if _, stalled := errors.AsType[*nonblock.StallError](err); stalled {
		l.err = err // A hung mount may recover, so the node starts and buffers its events.
	} else if err != nil {
		return nil, errors.Join(errors.New("cannot open --audit-log for writing"), err)
	}
	return l, nil
}

// Check returns an error if the file did not respond to New. Call it before Run.
func (l *Log) Check() error {
	if err := l.Err(); err != nil {
		return fmt.Errorf("cannot open --audit-log for writing: %w", err)
	}
	return nil
}

// Writes reports whether all writes should be logged.
func (l *Log) Writes() bool { return l != nil && l.options.Writes }

// Err returns an error if the current write is stalled or the last one failed.
func (l *Log) Err() error {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return cmp.Or(l.writing.Err(), l.err)
}

// Lost returns the number of events dropped since startup because the buffer was full.
func (l *Log) Lost() uint64 {
	if l == nil {
		return 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lostTotal
}

// Add records an event and fills in its time and node. It does not wait for the disk.
func (l *Log) Add(e Event) {
	line := l.encode(e)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case e.Outcome == Refused && !l.refusedLimiter.AllowN(time.Now(), len(line)):
		l.withheld++
	case len(l.pending)+len(line) > maxPendingBytes:
		l.lost++
		l.lostTotal++
	default:
		l.pending = append(l.pending, line...)
		select {
		case l.wake <- struct{}{}:
		default:
		}
	}
}

func (l *Log) encode(e Event) []byte {
	e.Time, e.Node = time.Now().UTC(), l.node
	var line bytes.Buffer
	encoder := json.NewEncoder(&line)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(e) // encoding strings and numbers cannot fail
	return line.Bytes()
}

// Run writes events until ctx is cancelled, and then flushes the buffered events. It does not wait
// for a file that hangs.
func (l *Log) Run(ctx context.Context) {
	if l == nil {
		return
	}
	if err := nonblock.Run(ctx, l.writeEvents); err != nil {
		l.log.Error("audit events lost: could not write them before shutdown", "file", l.options.File, "error", err)
	}
}

func (l *Log) writeEvents(ctx context.Context) {
	// Create the file early for log shippers; if this fails, writing the first event reports the
	// error.
	if _, err := l.append(nil); err == nil {
		l.setErr(nil)
	}
	tick := time.NewTicker(flushInterval)
	defer tick.Stop()
	var lines []byte
	for ctx.Err() == nil {
		select {
		case <-l.wake:
		case <-tick.C:
			l.summarizeDropped()
		case <-ctx.Done():
		}
		lines = l.write(lines)
	}
	l.summarizeDropped()
	lines = l.write(lines)
	if len(lines) > 0 {
		l.log.Error("audit events lost: could not write them before shutdown", "file", l.options.File, "bytes", len(lines))
	}
}

// summarizeDropped buffers summary lines with the number of events dropped since its last call.
func (l *Log) summarizeDropped() {
	l.mu.Lock()
	withheld, lost := l.withheld, l.lost
	l.withheld, l.lost = 0, 0
	if withheld > 0 {
		l.pending = append(l.pending, l.encode(Event{Action: "withheld", Outcome: Refused, Count: withheld})...)
	}
	if lost > 0 {
		l.pending = append(l.pending, l.encode(Event{Action: "lost", Count: lost})...)
	}
	l.mu.Unlock()
	if lost > 0 {
		l.log.Error("audit events lost: the disk is too slow or failing", "file", l.options.File, "events", lost)
	}
}

// write writes the lines left over from its previous call, followed by the buffered lines. It
// returns the data that it could not write.
func (l *Log) write(lines []byte) []byte {
	for {
		if len(lines) == 0 {
			lines = l.take()
		}
		if len(lines) == 0 {
			return nil
		}
		n, err := l.append(lines)
		if err != nil && l.Err() == nil {
			l.log.Error("cannot write the audit log; buffering events in memory and retrying", "file", l.options.File, "error", err)
		}
		l.setErr(err)
		lines = lines[n:]
		if err != nil {
			return lines
		}
	}
}

func (l *Log) setErr(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.err = err
}

func (l *Log) take() []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	lines := l.pending
	l.pending = nil
	return lines
}

// append reopens the file for every write, so that log rotation can rename or truncate it without
// signaling this process.
func (l *Log) append(lines []byte) (int, error) {
	l.writing.Begin(nonblock.Patience)
	defer l.writing.End()
	if l.options.File == "-" {
		return os.Stdout.Write(lines)
	}
	f, err := os.OpenFile(l.options.File, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return 0, err
	}
	n, err := f.Write(lines)
	return n, errors.Join(err, f.Close())
}
