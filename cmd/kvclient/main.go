// Command kvclient is the command-line client for kvonce.
package main

import (
	"context"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"

	"github.com/kvonce/kvonce/internal/cli"
)

func main() {
	debug.SetTraceback("crash") // die by signal on a panic, because exit code 2 means a usage error
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	a := &app{args: os.Args[1:], env: os.Environ(), stdin: os.Stdin, stdout: &cli.Output{Writer: os.Stdout}, stderr: os.Stderr}
	code := a.run(ctx)
	stop()
	os.Exit(code)
}
