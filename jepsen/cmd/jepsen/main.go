//go:build linux

// Command jepsen runs kvonce under injected faults and checks the history of client operations.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/payment"
	"github.com/kvonce/kvonce/jepsen/report"
	"github.com/kvonce/kvonce/jepsen/scenario"
)

// Exit codes. exitFail means that a violation was found, exitUnknown means that the run was
// inconclusive, and exitHarness means that the harness itself failed. exitInterrupted is the code
// that shells use for Ctrl-C.
const (
	exitFail        = 1
	exitUsage       = 2
	exitUnknown     = 3
	exitHarness     = 4
	exitInterrupted = 130
)

const usage = `jepsen runs kvonce under injected faults and checks the history of client operations.

Usage:
  jepsen list                         List the scenarios.
  jepsen run [flags] [SCENARIO ...]   Run the named scenarios, or all of them.
  jepsen soak [flags]                 Run rounds of random faults for --duration.
  jepsen replay [flags] DIR           Repeat the run saved in DIR.
  jepsen shrink [flags] DIR           Remove faults one at a time while the run still fails.
  jepsen check DIR                    Run the checkers on a saved history.
  jepsen broken [flags] [FAULT ...]   Check that the named planted faults, or all, are caught.

Exit codes: 0 passed, 1 violation or uncaught planted fault, 2 usage error, 3 inconclusive,
4 harness error, 130 interrupted.

Ctrl-C cleans up and keeps the results so far. A second Ctrl-C leaves the cleanup to the next run.

Flags:
`

// options holds the flags of all commands.
type options struct {
	seed            uint64
	out, planted    string
	kinds           []string
	nodes, times    int
	payments        int
	duration, round time.Duration
	keepGoing       bool
	compile         bool
	simulation      bool
}

func (o *options) flags() *pflag.FlagSet {
	fs := pflag.NewFlagSet("jepsen", pflag.ContinueOnError)
	fs.Usage = func() {}
	fs.Uint64Var(&o.seed, "seed", uint64(time.Now().UnixNano()), "random seed for operations and faults; taken from the clock if unset")
	fs.StringVar(&o.out, "out", "", "results directory (default: a new temporary directory)")
	fs.StringVar(&o.planted, "planted", "", "build kvnode and the Go client with this fault from jepsen/planted")
	fs.StringSliceVar(&o.kinds, "kinds", []string{"sequences", "accidents", "sequences", "swarm", "backup"},
		"kinds of soak rounds, run in rotation; a retention round lasts for all of --duration")
	fs.IntVar(&o.nodes, "nodes", 3, "cluster size for a soak, 3 to 9; sequences rounds use at most 5")
	fs.IntVar(&o.times, "times", 5, "number of runs per schedule for replay and shrink")
	fs.IntVar(&o.payments, "payments", 0, "minimum number of payments in the payments scenario (default: one per case)")
	fs.DurationVar(&o.duration, "duration", 20*time.Minute, "total duration of a soak")
	fs.DurationVar(&o.round, "round", time.Minute, "duration of fault injection in each soak round")
	fs.BoolVar(&o.keepGoing, "keep-going", false, "continue a soak after a violation")
	fs.BoolVar(&o.simulation, "simulation", false, "with broken, run the simulation instead of each fault's own test")
	fs.BoolVar(&o.compile, "compile", false, "with broken, only compile the planted faults and their tests")
	return fs
}

func main() {
	payment.Main()
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, cancel) // restore default handling, so that a second signal kills the process
	os.Exit(run(ctx, os.Args[1:]))
}

// run executes the command in args and returns the exit code.
func run(ctx context.Context, args []string) int {
	var o options
	fs := o.flags()
	err := fs.Parse(args)
	if errors.Is(err, pflag.ErrHelp) || (err == nil && fs.NArg() == 0) {
		fmt.Print(usage, fs.FlagUsages())
		return 0
	}
	command, ok := map[string]func(context.Context, *options, []string) (history.Result, error){
		"list": list, "run": runAll, "soak": soak, "replay": replay, "shrink": shrink, "check": checkSaved, "broken": broken,
	}[fs.Arg(0)]
	if err != nil || !ok {
		fmt.Fprintln(os.Stderr, "jepsen:", errors.Join(err, map[bool]error{false: fmt.Errorf("unknown command %q; see jepsen --help", fs.Arg(0))}[ok || err != nil]))
		return exitUsage
	}
	result, err := command(ctx, &o, fs.Args()[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, "jepsen:", err)
	}
	switch {
	case ctx.Err() != nil:
		return exitInterrupted
	case err != nil:
		return exitHarness
	}
	return map[history.Result]int{history.Pass: 0, history.Skipped: 0, history.Fail: exitFail, history.Undecided: exitUnknown}[result]
}

func list(context.Context, *options, []string) (history.Result, error) {
	for _, s := range scenario.All() {
		fmt.Printf("%-18s %s\n", s.Name, s.About)
	}
	return history.Pass, nil
}

// resultsDir creates the results directory and returns its path.
func (o *options) resultsDir() (string, error) {
	if o.out == "" {
		dir, err := os.MkdirTemp("", "jepsen-")
		o.out = dir
		return dir, err
	}
	return o.out, os.MkdirAll(o.out, 0o700)
}

// module is the path of the kvonce module.
const module = "github.com/kvonce/kvonce"

// build builds kvnode at the given path, with the "faults" tag and any additional "go build" flags.
// It omits debug information, which speeds up linking.
func build(ctx context.Context, path string, flags ...string) (string, error) {
	args := append([]string{"build", "-tags", "faults", "-ldflags=-w", "-o", path}, flags...)
	cmd := exec.CommandContext(ctx, "go", append(args, module+"/cmd/kvnode")...)
	if slices.Contains(flags, "-race") {
		cmd.Env = append(os.Environ(), "CGO_ENABLED=1") // the race detector requires cgo
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build: %w: %s", err, out)
	}
	return path, nil
}

// runAll runs the named scenarios, or all scenarios if no names are given.
func runAll(ctx context.Context, o *options, names []string) (history.Result, error) {
	chosen := scenario.All()
	if len(names) > 0 {
		chosen = nil
	}
	for _, name := range names {
		s := scenario.Named(name)
		if s == nil {
			return "", fmt.Errorf("unknown scenario %q; see jepsen list", name)
		}
		chosen = append(chosen, s)
	}
	r, err := o.runner(ctx)
	if err != nil {
		return "", err
	}
	for _, s := range chosen {
		if _, err = r.runOne(ctx, s, o.seed); err != nil {
			break
		}
	}
	return r.worst(), errors.Join(err, r.finish())
}

// checkSaved runs the checkers on a saved history.
func checkSaved(_ context.Context, _ *options, args []string) (history.Result, error) {
	if len(args) != 1 {
		return "", errors.New("expected one argument: the results directory of a run")
	}
	r, err := report.Read(args[0])
	if err != nil {
		return "", err
	}
	verdicts := check.All(r.Operations, r.Events, r.Basis)
	printVerdicts(verdicts)
	return history.Worst(verdicts), nil
}
