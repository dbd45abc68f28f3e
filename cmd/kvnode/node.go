package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/armon/go-metrics"
	metricsprometheus "github.com/armon/go-metrics/prometheus"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/internal/server/httpapi"
	"github.com/kvonce/kvonce/internal/server/node"
)

const (
	// stopTimeout is how long a graceful shutdown may take before the process exits anyway.
	stopTimeout = 14 * time.Second
	// httpShutdownTimeout is how long in-flight HTTP requests may take to finish at shutdown.
	httpShutdownTimeout = time.Second
)

// errStopTimeout means that the node did not shut down within stopTimeout.
var errStopTimeout = errors.New("graceful shutdown timed out")

// runNode runs one node.
func (m *Main) runNode(ctx context.Context, args []string) error {
	var o nodeOptions
	fs := o.flags()
	o.config.LogOutput = m.queueStderr()
	if err := parse(fs, args, m.Env); errors.Is(err, pflag.ErrHelp) {
		return m.help(nil)
	} else if err != nil {
		return err
	}
	if fs.NArg() > 0 {
		return usagef("unexpected argument %q", fs.Arg(0))
	}
	if err := o.loadSavedFlags(fs); err != nil {
		return err
	}
	o.config.ContinuousBackup.TurnedOff = fs.Changed("backup-to") && o.config.ContinuousBackup.Location == ""
	o.config.Opened = func() {
		if err := o.saveFlags(fs); err != nil {
			o.config.Logger.Warn("cannot save flags in the data directory; pass them again at the next start", "error", err)
		}
	}
	signal.Ignore(syscall.SIGPIPE) // keep running if the reader of the log exits
	if !hasTerminal() {
		// Tools send SIGHUP to have a service reopen its logs and certificates, which needs no signal.
		// Unlike signal.Ignore, this does not pass on to child processes.
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	}
	n, log, err := o.build(fs, m.Stderr)
	if err != nil {
		return err
	}
	if o.stopTraces != nil {
		defer o.stopTraces()
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if o.parentPipe {
		go watchParent(m.Stdin, n, log, cancel)
	}
	tuneMemory(log)
	m.relaxTimers(o.timerSlack, log)
	log.Info("starting", "node", o.config.ID, "version", o.config.Version, "data", o.config.DataDir)
	o.logWarnings(o.droppedSafeguards(fs))
	defer o.startRecordingSettings(ctx, n.Service())()
	if err := serve(ctx, n, o.config.ListenHTTP); err != nil {
		log.Error("exiting", "error", err, "exit_code", exitCode(err))
		return &reportedError{err}
	}
	log.Info("stopped")
	return nil
}

// hasTerminal reports whether the process has a controlling terminal, whose closing should end it.
func hasTerminal() bool {
	terminal, err := os.Open("/dev/tty")
	if err == nil {
		_ = terminal.Close() // Nothing was written.
	}
	return err == nil
}

// relaxTimers applies --timer-slack. A node is healthy without it, so a failure is not a warning.
func (m *Main) relaxTimers(slack time.Duration, log *slog.Logger) {
	if slack == 0 || m.SetTimerSlack == nil {
		return
	}
	if err := m.SetTimerSlack(slack); err != nil {
		log.Info("--timer-slack has no effect", "reason", err)
	}
}

func (o *nodeOptions) logWarnings(messages []string) {
	for _, message := range messages {
		o.config.Logger.Warn(message, "node", o.config.ID)
	}
}

// build creates the node and its logger without starting the node.
func (o *nodeOptions) build(fs *pflag.FlagSet, logs io.Writer) (*node.Node, *slog.Logger, error) {
	if err := o.finish(fs); err != nil {
		return nil, nil, err
	}
	log, err := o.logger(logs)
	if err != nil {
		return nil, nil, err
	}
	o.config.Logger, o.config.Profiles = log, profileHandler()
	if o.otlp != "" {
		if o.stopTraces, err = startTracing(o.otlp, &o.config, log); err != nil {
			return nil, nil, err
		}
	}
	n, err := node.New(o.config)
	if err != nil {
		return nil, nil, &usageError{err}
	}
	return n, log, nil
}

// serve runs the node and its HTTP server until ctx is cancelled or the node stops.
func serve(ctx context.Context, n *node.Node, address string) error {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return fmt.Errorf("--listen-http: %w", err)
	}
	registry, err := newMetrics()
	if err != nil {
		return errors.Join(err, listener.Close())
	}
	registry.MustRegister(n.Service().Times())
	server := httpapi.NewServer(n.Service(), registry, httpapi.WithConnectionLimit(node.MaxConnections()))
	ended, failed := make(chan error, 1), make(chan error, 1)
	inner, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { failed <- n.ServeHTTP(server, listener) }()
	go func() { ended <- n.Run(inner) }()
	go notifySystemd(inner, n.Service())
	select {
	case err = <-ended:
	case <-ctx.Done():
		err = awaitStop(ended)
	case err = <-failed:
		cancel()
		return errors.Join(fmt.Errorf("--listen-http: %w", err), awaitStop(ended))
	}
	return errors.Join(err, closeHTTP(server))
}

// awaitStop waits up to stopTimeout for the node to shut down.
func awaitStop(ended <-chan error) error {
	timeout := time.NewTimer(stopTimeout)
	defer timeout.Stop()
	select {
	case err := <-ended:
		return err
	case <-timeout.C:
		return errStopTimeout
	}
}

// closeHTTP shuts down the HTTP server, giving in-flight requests a short time to finish.
func closeHTTP(server *http.Server) error {
	ctx, cancel := context.WithTimeout(context.Background(), httpShutdownTimeout)
	defer cancel()
	if err := server.Shutdown(ctx); err != nil {
		return server.Close()
	}
	return nil
}

// newMetrics returns a registry with the metrics from third-party libraries: the process metrics,
// and the metrics that Raft and its log store report to the global go-metrics sink.
func newMetrics() (*prometheus.Registry, error) {
	r := prometheus.NewRegistry()
	r.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	// Expiration must be 0, or the gauges of an idle cluster would expire after a minute.
	sink, err := metricsprometheus.NewPrometheusSinkFrom(metricsprometheus.PrometheusOpts{Registerer: r, Expiration: 0})
	if err != nil {
		return nil, fmt.Errorf("metrics: %w", err)
	}
	config := metrics.DefaultConfig("kvonce")
	config.EnableHostname, config.EnableRuntimeMetrics = false, false
	if _, err := metrics.NewGlobal(config, sink); err != nil {
		return nil, fmt.Errorf("metrics: %w", err)
	}
	return r, nil
}

// watchParent stops the node when the parent process writes "stop" to the pipe or exits. In both
// cases the whole cluster is stopping, so the node does not transfer leadership.
func watchParent(pipe io.Reader, n *node.Node, log *slog.Logger, stop func()) {
	stopRequested := false
	for lines := bufio.NewScanner(pipe); !stopRequested && lines.Scan(); {
		stopRequested = lines.Text() == "stop"
	}
	if !stopRequested {
		log.Warn("parent process exited; shutting down")
	}
	n.KeepLeadership()
	stop()
}
