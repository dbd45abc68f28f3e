// Command bench measures kvonce on this machine, alone and against other systems. Run it from the
// repository root:
//
//	go run -C bench . COMMAND [flags]
//
// Progress goes to standard error, and Markdown tables to standard output. README.md describes the
// commands and the packages that they share.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/kvonce/kvonce/bench/breadth"
	"github.com/kvonce/kvonce/bench/dedup"
	"github.com/kvonce/kvonce/bench/fleet"
	"github.com/kvonce/kvonce/bench/inbox"
	"github.com/kvonce/kvonce/bench/ledger"
	"github.com/kvonce/kvonce/bench/regression"
)

const usage = `Usage: bench COMMAND [flags]

Commands:
  regression  compare messages, writes and failover with the last release
  dedup       compare messages, writes, failover and memory with etcd, PostgreSQL and Valkey
  breadth     compare each operation with etcd, through every interface
  fleet       measure faults and overload with many clients
  ledger      compare ways to write transfers with entries in commit order
  inbox       measure a large inbox and the continuous backup

"bench COMMAND -help" lists a command's flags.
`

var commands = map[string]func(ctx context.Context, args []string) error{
	"regression": regression.Run,
	"dedup":      dedup.Run,
	"breadth":    breadth.Run,
	"fleet":      fleet.Run,
	"ledger":     ledger.Run,
	"inbox":      inbox.Run,
}

func main() {
	if len(os.Args) < 2 || commands[os.Args[1]] == nil {
		fmt.Fprint(os.Stderr, usage)
		os.Exit(2)
	}
	run := commands[os.Args[1]]
	log.SetFlags(log.Ltime)
	// An interrupted benchmark must still stop its servers and remove its data.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[2:]); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", cmp.Or(context.Cause(ctx), err))
		os.Exit(1)
	}
}
