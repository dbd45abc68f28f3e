// Command kvnode runs a kvonce node, or a development cluster with "kvnode local".
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/internal/sys/nonblock"
)

func main() {
	superviseIfPID1()
	// Make a panic terminate the process with a signal. By default a panic exits with code 2, which
	// kvnode reserves for invalid flags.
	debug.SetTraceback("crash")
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	ctx := stopOn(signals, func() { os.Exit(node.ExitOther) })
	m := &Main{Args: os.Args[1:], Env: os.Environ(), Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr,
		RedirectLibraries: redirectLibraryLogs, SetTimerSlack: setTimerSlack}
	os.Exit(m.Run(ctx))
}

// stopOn returns a context that is cancelled when the first signal arrives. When a second signal
// arrives, it calls the exit function.
func stopOn(signals <-chan os.Signal, exit func()) context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		<-signals
		cancel()
		<-signals
		exit()
	}()
	return ctx
}

// Main is one invocation of kvnode. Its arguments, environment and standard streams are fields so
// that tests can run it in-process.
type Main struct {
	// Args are the command-line arguments, without the program name.
	Args []string
	// Env is the environment, as NAME=value strings.
	Env            []string
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	// RedirectLibraries, if not nil, is called with a node's log destination. It is nil in tests,
	// because the libraries' loggers are global.
	RedirectLibraries func(io.Writer)
	// SetTimerSlack, if not nil, applies --timer-slack. It is nil in tests, because it affects the
	// whole process and its children.
	SetTimerSlack func(time.Duration) error

	// logs is the queue in front of Stderr while a node runs.
	logs *nonblock.Log
	// out wraps Stdout. A failed write causes a nonzero exit code.
	out *cli.Output
}

// usageError reports invalid command-line arguments.
type usageError struct{ err error }

func (e *usageError) Error() string { return e.err.Error() }

func (e *usageError) Unwrap() error { return e.err }

func usagef(format string, args ...any) error { return &usageError{fmt.Errorf(format, args...)} }

// reportedError wraps an error that the node has already logged.
type reportedError struct{ err error }

func (e *reportedError) Error() string { return e.err.Error() }

func (e *reportedError) Unwrap() error { return e.err }

// Run executes the command line until it finishes or ctx is cancelled, and returns the exit code.
func (m *Main) Run(ctx context.Context) int {
	m.out = &cli.Output{Writer: m.Stdout}
	err := cmp.Or(m.run(ctx), m.out.Err())
	code := exitCode(err)
	var reported *reportedError
	if err != nil && !errors.As(err, &reported) {
		m.eprintf("kvnode: %v\n", err)
	}
	if code == node.ExitUsage {
		if hint := cli.SwitchHint(allFlags(), m.Args); hint != "" {
			m.eprintf("A boolean flag needs '=' before its value%s\n", hint)
		}
		m.eprintf("See '%s'.\n", m.helpCommand())
	}
	if m.logs != nil {
		_ = m.logs.Close() // There is nowhere to report the error.
	}
	return code
}

// helpCommand returns the help command to suggest for the command that the user tried to run.
func (m *Main) helpCommand() string {
	if args, _ := cli.CommandFirst(allFlags(), m.Args); len(args) > 0 && commandHelps()[args[0]].text != "" {
		return "kvnode help " + args[0]
	}
	return "kvnode help"
}

func (m *Main) run(ctx context.Context) error {
	args, err := cli.CommandFirst(allFlags(), m.Args)
	if err := checkPlatform(runtime.GOOS, args); err != nil {
		return err
	}
	if err != nil || len(args) == 0 {
		return m.runNode(ctx, m.Args)
	}
	switch command, rest := args[0], args[1:]; command {
	case "local":
		return m.runLocal(ctx, rest)
	case "admin":
		return m.runAdmin(ctx, rest)
	case "backup":
		return m.runBackup(ctx, rest)
	case "certs":
		return m.runCerts(rest)
	case "config":
		return m.runConfig(ctx, rest)
	case "recover":
		return m.runRecover(rest)
	case "restore":
		return m.runRestore(ctx, rest)
	case "version":
		m.out.Printf("kvnode %s %s %s/%s\n", cli.Version(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
		return nil
	case "help":
		return m.help(rest)
	}
	return usagef("unknown command %q%s", args[0], cli.Suggest(args[0], commandNames()...))
}

// checkPlatform returns an error on Windows for any command that uses a data directory, because
// Windows cannot sync directories.
func checkPlatform(goos string, args []string) error {
	if goos != "windows" || (len(args) > 0 && slices.Contains([]string{"help", "version", "certs"}, args[0])) {
		return nil
	}
	return usagef("nodes do not run on Windows; run kvnode in WSL (Windows Subsystem for Linux)")
}

// allFlags returns a flag set with the flags of all commands. Flags that share a name must agree on
// whether they take a value.
func allFlags() *pflag.FlagSet {
	all := new(nodeOptions).flags()
	for _, c := range commandHelps() {
		all.AddFlagSet(c.flags)
	}
	return all
}

// exitCode returns the exit code for a command's error.
func exitCode(err error) int {
	var usage *usageError
	switch {
	case errors.As(err, &usage) && isTransient(err):
		return node.ExitOther // Supervisors do not restart a node after ExitUsage.
	case errors.As(err, &usage), errors.Is(err, localcluster.ErrDiffers):
		return node.ExitUsage
	case errors.Is(err, localcluster.ErrLayout):
		return node.ExitDoNotRestart
	}
	return node.ExitCode(err)
}

// isTransient reports whether a fault of the host, which may end without a change to the
// configuration, caused err. It compares text, because the YAML decoder does not wrap read errors.
func isTransient(err error) bool {
	faults := []syscall.Errno{syscall.EIO, syscall.ENOSPC, syscall.EDQUOT, syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM,
		syscall.ESTALE, syscall.ENOTCONN, syscall.ETIMEDOUT, syscall.EHOSTDOWN} // the last four come from network mounts
	return slices.ContainsFunc(faults, func(fault syscall.Errno) bool { return strings.Contains(err.Error(), fault.Error()) })
}

// eprintf prints to standard error. It ignores write errors, because there is nowhere to report
// them.
func (m *Main) eprintf(format string, args ...any) { _, _ = fmt.Fprintf(m.Stderr, format, args...) }
