package main

import (
	"os"
	"os/signal"
	"syscall"
)

// terminatingSignals returns the signals after which a command cleans up and exits.
func terminatingSignals() []os.Signal {
	signals := []os.Signal{syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM}
	if signal.Ignored(syscall.SIGHUP) { // Catching the signal would undo the effect of nohup.
		return signals
	}
	return append(signals, syscall.SIGHUP)
}

// surviveClosedPipes turns a write to a closed standard output or error into an error, which would
// otherwise end the process. It is for commands that hold something that others wait for.
func surviveClosedPipes() {
	// Unlike signal.Ignore, this does not pass on to child processes.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
}
