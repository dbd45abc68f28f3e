// Command kvclient is the command-line client for kvonce.
package main

import (
	"context"
	"os"
	"os/signal"
	"runtime/debug"

	"github.com/kvonce/kvonce/internal/cli"
)

func main() {
	// Make a panic terminate the process with a signal. By default a panic exits with code 2, which
	// kvclient reserves for usage errors.
	debug.SetTraceback("crash")
	ctx, stop := signal.NotifyContext(context.Background(), terminatingSignals()...)
	a := &app{
		args:   os.Args[1:],
		env:    os.Environ(),
		stdin:  interruptible(ctx, os.Stdin),
		stdout: &cli.Output{Writer: interruptible(ctx, os.Stdout)},
		stderr: interruptible(ctx, os.Stderr),
	}
	code := a.run(ctx)
	stop()
	os.Exit(code)
}
