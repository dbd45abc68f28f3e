package main

import (
	"context"
	"regexp"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/supervise"
)

// defaultCommandLockTTL is longer than the library's default, because losing the lock kills the
// command.
const defaultCommandLockTTL = 30 * time.Second

var lockKeyPattern = regexp.MustCompile(`.#[0-9]{20}$`)

var lockCommand = &command{
	name: "lock", args: "NAME -- COMMAND [ARGUMENT...]", maxArgs: -1,
	summary: "Run a command while holding a lock.",
	details: `Waits for the lock in arrival order, runs the command, releases the lock and exits with the command's
code. The command and its descendants are stopped if the lock is lost (exit code 6) or kvclient dies.
If the command exits after a signal such as SIGTERM, its remaining descendants are stopped too.
--timeout limits neither the wait in the queue nor the command.

The command gets the fencing token in KVONCE_LOCK_TOKEN, and the lock's key in KVONCE_LOCK_KEY.
Writes with --fence "$KVONCE_LOCK_KEY" fail once the lock is lost.
For leader election, pass --value, and read it with 'kvclient holder'.

Requires Linux or macOS.`,
	examples: `kvclient lock deploy --wait 10m -- ./deploy.sh
kvclient lock report --no-wait -- sh -c 'kvclient incr reports --fence "$KVONCE_LOCK_KEY"'
kvclient lock scheduler --value 10.0.0.7:8080 -- ./scheduler
`,
	prepare: func(fs *pflag.FlagSet) runner {
		var r lockRun
		fs.DurationVar(&r.ttl, "ttl", defaultCommandLockTTL,
			"how long a crashed holder blocks the lock, 5s to 1m by default; the command tolerates a cluster outage of a third of this time")
		fs.DurationVar(&r.wait, "wait", 0, "exit with 4 if the lock is not acquired within this time; no limit by default")
		fs.BoolVar(&r.noWait, "no-wait", false, "exit with 4 if the lock is held")
		fs.StringVar(&r.value, "value", "", "`text` that 'kvclient holder' shows; the host name and process ID by default")
		fs.BoolVar(&r.quiet, "quiet", false, "print nothing if the lock is held")
		return func(ctx context.Context, a *app, args []string) error {
			if fs.ArgsLenAtDash() != 1 || len(args) == 1 {
				return usagef("lock takes the arguments NAME -- COMMAND; check for a missing -- or an unset variable")
			}
			r.app, r.name, r.args = a, args[0], args[1:]
			if !fs.Changed("value") {
				r.value = processName()
			}
			if err := r.check(fs.Changed("wait")); err != nil {
				return err
			}
			return r.run(ctx)
		}
	},
}

func (r *lockRun) check(waitGiven bool) error {
	switch {
	case strings.TrimSpace(r.name) == "":
		return usagef("NAME is empty; check for an unset variable")
	case r.args[0] == "":
		return usagef("COMMAND is empty; check for an unset variable")
	case r.ttl < client.MinLockTTL || r.ttl > client.MaxLockTTL:
		return usagef("--ttl is %v, must be between %v and %v, and at least client_ttl_min_ms (5s by default)",
			r.ttl, client.MinLockTTL, client.MaxLockTTL)
	case waitGiven && r.noWait:
		return usagef("--wait and --no-wait cannot be combined")
	case waitGiven && r.wait <= 0:
		return usagef("--wait is %v, must be positive; use --no-wait not to wait", r.wait)
	}
	return supervise.Check()
}
