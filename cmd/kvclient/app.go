package main

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/spf13/pflag"
	"golang.org/x/term"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/cli/supervise"
	"github.com/kvonce/kvonce/internal/cli/watchdog"
	"github.com/kvonce/kvonce/internal/wire/secure"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// oneShotTTL is the TTL of the client that runs a single command. It matters only if the client
// cannot close cleanly.
const oneShotTTL = kvoncev1.OneShotTTLMs * time.Millisecond

// app is one invocation of kvclient. Its arguments, environment and standard streams are fields so
// that tests can run it in-process.
type app struct {
	args   []string
	env    []string
	stdin  io.Reader
	stdout *cli.Output
	stderr io.Writer
	// watchdog limits the time spent waiting for the cluster. It is nil until a command connects.
	watchdog *watchdog.Watchdog

	endpoints []string
	tls       secure.Files
	// autoDetectedCA is true if --tls-ca was not set and kvclient uses the CA of the local cluster
	// in the working directory instead.
	autoDetectedCA bool
	// tlsOptions holds the client option that enables TLS. It is nil for plaintext connections.
	tlsOptions []client.Option
	caller     credentials
	timeout    time.Duration
	output     string
	// journal and journalTTL are set only for write commands.
	journal    string
	journalTTL time.Duration
	// journalOpened reports that the write's outcome takes the journal into account.
	journalOpened bool
	// fence is the key of the lock that must be held for a write to succeed, if any.
	fence string
	// jsonErrors selects JSON error output. It is set before the flags are parsed, so that it
	// applies to usage errors too.
	jsonErrors bool
}

// run executes the command line and returns the exit code.
func (a *app) run(ctx context.Context) int {
	a.jsonErrors = a.wantsJSON()
	err := a.dispatch(ctx)
	if err == nil || errors.Is(err, pflag.ErrHelp) {
		err = a.outputErr()
	}
	err = a.allowForEarlierRun(err)
	exit, explicit := errors.AsType[*exitError](err)
	if err != nil && !(explicit && exit.silent) {
		a.caller.explain(err)
		a.report(err)
	}
	if a.autoDetectedCA && !explicit && exitCode(err) == exitUnavailable {
		a.hint("using TLS because %s exists; if these nodes do not use TLS, add --tls-ca=", a.tls.Authority)
	}
	return exitCode(err)
}

func (a *app) dispatch(ctx context.Context) error {
	if len(a.args) > 0 && a.args[0] == completeWord {
		a.complete(a.args[1:])
		return nil
	}
	if len(a.args) > 0 && a.args[0] == supervise.Argument {
		return supervise.Main(a.args[1:])
	}
	c, args, err := a.command(a.args)
	if err != nil {
		return err
	}
	if c == nil {
		return a.help(args)
	}
	fs, run := a.flags(c)
	fs.Usage = func() { a.print(c.help(fs)) }
	if err := a.parse(fs, args); err != nil {
		if c.writes {
			a.journal = a.journalInArguments()
		}
		unknown, ok := errors.AsType[*pflag.NotExistError](err)
		switch {
		case !ok:
			return err
		// The unknown flag may actually be a value, such as a negative number.
		case unknown.GetSpecifiedShortnames() != "" && c.maxArgs != 0:
			return &syntaxError{usagef("%w (put -- before a value that starts with -)", err), c}
		}
		return &syntaxError{err, c}
	}
	if n := fs.NArg(); n < c.minArgs || (c.maxArgs >= 0 && n > c.maxArgs) {
		return &syntaxError{usagef("%s takes %s%s", c.name, c.usage(), cli.SwitchHint(fs, args)), c}
	}
	err = run(ctx, a, fs.Args())
	if failed, ok := errors.AsType[*client.Error](err); ok && !a.jsonErrors {
		failed.Op = c.name // Report the command that the user typed, not the name of the library call.
	}
	return err
}

var errNoCommand = errors.New("missing command; see 'kvclient help'")

// command returns the command specified in args, and the remaining arguments. Flags may appear
// anywhere. A nil command with a nil error means that the user requested help.
func (a *app) command(args []string) (*command, []string, error) {
	args, err := a.commandFirst(args)
	switch {
	case errors.Is(err, pflag.ErrHelp):
		return nil, nil, nil
	case err != nil:
		return nil, nil, &usageError{err}
	case len(args) == 0:
		return nil, nil, &usageError{errNoCommand}
	case args[0] == "help":
		return nil, args[1:], nil
	}
	c := commandNamed(args[0])
	if c == nil {
		return nil, nil, unknownCommand("", args[0], append(commandNames(), "help"))
	}
	if c.commands == nil {
		return c, args[1:], nil
	}
	words := a.subcommandFirst(args[1:])
	if len(words) == 0 {
		return c, args[1:], nil
	}
	if m := c.subcommand(words[0]); m != nil {
		return m, words[1:], nil
	}
	return nil, nil, unknownCommand(c.name, words[0], c.words)
}

// withClient opens a client, runs f and closes the client, all within --timeout.
func (a *app) withClient(ctx context.Context, f func(context.Context, *client.Client) error, more ...client.Option) error {
	a.watchdog = watchdog.New(ctx, a.timeout)
	defer a.watchdog.End()
	err := a.withNewClient(a.watchdog, f, more...)
	var clientErr *client.Error
	if len(more) == 0 && errors.As(err, &clientErr) && clientErr.Code == client.Code(kvoncev1.Code_INVALID.String()) {
		return a.withNewClient(a.watchdog, f, client.WithTTL(0)) // the cluster rejects oneShotTTL; use its default TTL
	}
	return err
}

// withReadClient is like withClient but contacts only the given endpoints, because any node can
// serve a read.
func (a *app) withReadClient(ctx context.Context, f func(context.Context, *client.Client) error) error {
	return a.withClient(ctx, f, client.WithPinnedEndpoints(a.endpoints...))
}

// withNewClient opens a client, runs f and closes the client.
func (a *app) withNewClient(ctx context.Context, f func(context.Context, *client.Client) error, more ...client.Option) error {
	c, err := a.open(ctx, kvoncev1.OneShotName, append([]client.Option{client.WithTTL(oneShotTTL)}, more...)...)
	if err != nil {
		return err
	}
	err = f(ctx, c)
	// Ignore the error: each call has reported its own errors, and a client that fails to close
	// eventually expires.
	_ = c.Close(ctx)
	return err
}

// open opens a client with the connection flags and any further options.
func (a *app) open(ctx context.Context, name string, more ...client.Option) (*client.Client, error) {
	token, err := a.tokenOptions()
	if err != nil {
		return nil, err
	}
	options := []client.Option{client.WithEndpoints(a.endpoints...), client.WithName(name), client.WithoutWaitingForRoom(),
		client.WithLogger(slog.New(certificateWarnings{slog.DiscardHandler, a}))}
	return client.Open(ctx, slices.Concat(options, a.tlsOptions, token, more)...)
}

// isTerminal reports whether stream is a terminal.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}
