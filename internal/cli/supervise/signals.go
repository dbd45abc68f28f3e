//go:build linux || darwin

package supervise

import (
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"
)

var (
	// terminatingSignals ask the command to stop.
	terminatingSignals = []os.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM}
	forwardedSignals   = append([]os.Signal{syscall.SIGUSR1, syscall.SIGUSR2}, terminatingSignals...)
)

// catchSignals subscribes to the signals that are forwarded to the command. It skips signals that
// this process ignores, so that the command inherits the effect of nohup.
func catchSignals() chan os.Signal { return catch(forwardedSignals) }

func catch(signals []os.Signal) chan os.Signal {
	caught := make(chan os.Signal, len(signals))
	for _, sig := range signals {
		if !signal.Ignored(sig) {
			signal.Notify(caught, sig)
		}
	}
	return caught
}

// keyboardGroup returns the process group that has already received sig if the signal came from the
// terminal's keyboard. Otherwise it returns 0. The signal must not be sent twice, because many
// programs treat a second Ctrl-C as a request to skip their cleanup.
func keyboardGroup(sig os.Signal) int {
	if sig != syscall.SIGINT && sig != syscall.SIGQUIT {
		return 0
	}
	terminal, err := os.Open("/dev/tty")
	if err != nil {
		return 0
	}
	defer func() { _ = terminal.Close() }()
	group, err := unix.IoctlGetInt(int(terminal.Fd()), unix.TIOCGPGRP)
	if err != nil || group != syscall.Getpgrp() {
		return 0
	}
	return group
}
