package main

import (
	"io"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/go-logr/stdr"
	"go.opentelemetry.io/otel"
	"google.golang.org/grpc/grpclog"

	"github.com/kvonce/kvonce/internal/sys/nonblock"
)

// queueStderr makes all further writes to standard error nonblocking. Run flushes them.
func (m *Main) queueStderr() *nonblock.Log {
	m.logs = nonblock.NewLog(m.Stderr)
	m.Stderr = m.logs
	if m.RedirectLibraries != nil {
		m.RedirectLibraries(m.logs)
	}
	return m.logs
}

// redirectLibraryLogs redirects the libraries that write to standard error by default: gRPC,
// OpenTelemetry, and the users of package log, such as net/http. Raft and Pebble use the node's
// logger. It must be called before any of them runs.
func redirectLibraryLogs(w io.Writer) {
	log.SetOutput(w)
	otel.SetLogger(stdr.New(log.Default()))
	// gRPC cannot change the destination of its default logger, so its variables are read here. It
	// also sends each message to the writers of all lower severities.
	info, warnings, errors := io.Discard, io.Discard, io.Discard
	switch strings.ToLower(os.Getenv("GRPC_GO_LOG_SEVERITY_LEVEL")) {
	case "info":
		info = w
	case "warning":
		warnings = w
	case "error", "":
		errors = w
	}
	verbosity, _ := strconv.Atoi(os.Getenv("GRPC_GO_LOG_VERBOSITY_LEVEL")) // 0 if it is not a number
	grpclog.SetLoggerV2(grpclog.NewLoggerV2WithVerbosity(info, warnings, errors, verbosity))
}
