package replica

import (
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/replica/raftguard"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

// RaftLogger returns an hclog.Logger that writes to l. It is used by Raft and by Raft's stores and
// transport.
func RaftLogger(l *slog.Logger) hclog.Logger {
	repeats := &logthrottle.Throttle{MaxInterval: time.Hour}
	return &hclogBridge{Logger: hclog.NewNullLogger(), to: l.With("component", "raft"), repeats: repeats}
}

// hclogBridge adapts a slog.Logger to hclog.Logger. Methods that it does not override do nothing.
type hclogBridge struct {
	hclog.Logger
	to      *slog.Logger
	repeats *logthrottle.Throttle
}

// benignMessages lists substrings of messages that Raft logs as errors during normal operation.
var benignMessages = []string{raft.ErrNothingNewToSnapshot.Error(), errAbandoned.Error(), errOvertaken.Error(),
	raftguard.ErrDeposed.Error(),
	"found temporary snapshot",                               // the snapshots were listed while one was being written
	net.ErrClosed.Error(), raft.ErrTransportShutdown.Error()} // this node is stopping, or closed the connection

// isBenign reports whether msg, or an error in args, contains one of benignMessages.
func isBenign(msg string, args []any) bool {
	texts := []string{msg}
	for _, a := range args {
		if err, ok := a.(error); ok {
			texts = append(texts, err.Error())
		}
	}
	return slices.ContainsFunc(benignMessages, func(e string) bool {
		return slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(text, e) })
	})
}

// peerOf returns the peer named in a log message's arguments, or "" if there is none.
func peerOf(args []any) string {
	for i := 0; i+1 < len(args); i += 2 {
		switch args[i] {
		case "peer", "target", "server-id":
			return fmt.Sprint(args[i+1])
		}
	}
	return ""
}

// Log implements hclog.Logger. An unreachable peer is not an error on this node, so messages about
// a peer are logged at warning level or lower, and repeated messages are throttled.
func (b *hclogBridge) Log(level hclog.Level, msg string, args ...any) {
	if isBenign(msg, args) {
		level = hclog.Debug
	}
	if peer := peerOf(args); peer != "" && level >= hclog.Warn {
		level = hclog.Warn
		log, since := b.repeats.Allow(msg+"\x00"+peer, time.Now())
		if !log {
			return
		}
		if since > 0 {
			args = append(slices.Clip(args), "repeated", since)
		}
	}
	args = formatted(args)
	switch {
	case level >= hclog.Error:
		b.to.Error(msg, args...)
	case level == hclog.Warn:
		b.to.Warn(msg, args...)
	case level == hclog.Info:
		b.to.Info(msg, args...)
	default:
		b.to.Debug(msg, args...)
	}
}

// formatted returns args with each lazily formatted hclog.Format value expanded to a string.
func formatted(args []any) []any {
	out := make([]any, len(args))
	for i, a := range args {
		if f, ok := a.(hclog.Format); ok && len(f) > 0 {
			a = fmt.Sprintf(fmt.Sprint(f[0]), f[1:]...)
		}
		out[i] = a
	}
	return out
}

// Trace implements hclog.Logger.
func (b *hclogBridge) Trace(msg string, args ...any) { b.Log(hclog.Trace, msg, args...) }

// Debug implements hclog.Logger.
func (b *hclogBridge) Debug(msg string, args ...any) { b.Log(hclog.Debug, msg, args...) }

// Info implements hclog.Logger.
func (b *hclogBridge) Info(msg string, args ...any) { b.Log(hclog.Info, msg, args...) }

// Warn implements hclog.Logger.
func (b *hclogBridge) Warn(msg string, args ...any) { b.Log(hclog.Warn, msg, args...) }

// Error implements hclog.Logger.
func (b *hclogBridge) Error(msg string, args ...any) { b.Log(hclog.Error, msg, args...) }

// With implements hclog.Logger.
func (b *hclogBridge) With(args ...any) hclog.Logger {
	return &hclogBridge{Logger: b.Logger, to: b.to.With(args...), repeats: b.repeats}
}

// Named implements hclog.Logger.
func (b *hclogBridge) Named(name string) hclog.Logger {
	return &hclogBridge{Logger: b.Logger, to: b.to.With("logger", name), repeats: b.repeats}
}

// ResetNamed implements hclog.Logger.
func (b *hclogBridge) ResetNamed(name string) hclog.Logger { return b.Named(name) }

// StandardWriter implements hclog.Logger.
func (b *hclogBridge) StandardWriter(*hclog.StandardLoggerOptions) io.Writer {
	return slog.NewLogLogger(b.to.Handler(), slog.LevelInfo).Writer()
}

// StandardLogger implements hclog.Logger.
func (b *hclogBridge) StandardLogger(*hclog.StandardLoggerOptions) *log.Logger {
	return slog.NewLogLogger(b.to.Handler(), slog.LevelInfo)
}
