package main

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/internal/cli/supervise"
)

const minJobLease = time.Second

var onceCommand = &command{
	name: "once", args: "JOB KEY -- COMMAND [ARGUMENT...]", maxArgs: -1,
	summary: "Run a command once across machines.",
	details: `JOB and KEY identify the run; the command line does not. If the run has already succeeded, kvclient
skips it and exits with 0. If it is in progress elsewhere, kvclient exits with 5. Otherwise kvclient
runs the command under a lease and exits with the command's code. The command and its descendants
are stopped if the lease is lost or kvclient dies. --timeout does not limit the command.
If the command exits after a signal such as SIGTERM and leaves descendants, they are stopped, and
the run has failed.

A run that started and did not succeed is uncertain, because it may have had side effects. Later
invocations exit with 6 until an operator runs 'kvclient inbox resolve'. With --rerunnable, the next
invocation retries the run instead.

A job's keys last ten years, so each run needs a key that never repeats. To change that period, use
'kvclient inbox consumer JOB --retention DURATION'.

Requires Linux or macOS.`,
	examples: `kvclient once payouts "$(date -u +%F)" -- ./pay.sh
kvclient once nightly-report "$(date -u +%F)" --rerunnable -- ./report.sh
kvclient once migrate v42 -- psql -v ON_ERROR_STOP=1 -f v42.sql
`,
	prepare: func(fs *pflag.FlagSet) runner {
		var j job
		fs.BoolVar(&j.atMostOnce, "at-most-once", false,
			"never retry a run that has started, unless an operator allows it; this is the default")
		fs.BoolVar(&j.rerunnable, "rerunnable", false,
			"retry a run that failed or was interrupted, because the command is safe to repeat")
		fs.DurationVar(&j.lease, "lease", time.Minute,
			"how long a crashed run stays in progress; the command tolerates a cluster outage of half this time, "+
				"and an unresponsive leader counts as an outage of at least 3s")
		fs.BoolVar(&j.quiet, "quiet", false,
			"print nothing if the run has succeeded within 14 days or is in progress elsewhere")
		return func(ctx context.Context, a *app, args []string) error {
			if fs.ArgsLenAtDash() != 2 || len(args) == 2 {
				return usagef("once takes the arguments JOB KEY -- COMMAND; check for a missing --, " +
					"an unset variable, or an unescaped %% in a crontab")
			}
			j.app, j.name, j.key, j.args = a, args[0], args[1], args[2:]
			if err := j.check(); err != nil {
				return err
			}
			return j.run(ctx)
		}
	},
}

func (j *job) check() error {
	switch {
	case strings.TrimSpace(j.name) == "":
		return usagef("JOB is empty; check for an unset variable")
	case strings.TrimSpace(j.key) == "":
		return usagef("KEY is empty; check for an unset variable")
	case j.args[0] == "":
		return usagef("COMMAND is empty; check for an unset variable")
	case j.atMostOnce && j.rerunnable:
		return usagef("--at-most-once and --rerunnable cannot be combined")
	case j.lease < minJobLease:
		return usagef("--lease is %v, must be at least %v", j.lease, minJobLease)
	}
	return supervise.Check()
}
