package main

import (
	"strings"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/server/datadir"
)

const (
	pauseFlag           = "pause-consumers"
	pauseConsumersUsage = "start with all inbox consumers paused, so that workers do not repeat lost work"
)

// pauseWasRequested reports whether the operator asked for the pause, instead of getting it by
// default. Only such a request confirms anything.
func pauseWasRequested(fs *pflag.FlagSet) bool {
	paused, err := fs.GetBool(pauseFlag)
	return err == nil && paused && fs.Changed(pauseFlag)
}

// reportPause prints whether the new cluster's consumers are paused, and how to return them to the
// state that they had before.
func (m *Main) reportPause(paused bool, before datadir.Pauses) {
	if !paused {
		m.out.Printf("Consumers are not paused (--pause-consumers=false): workers may repeat external side effects at once.\n")
		return
	}
	m.out.Printf("Consumers are paused, including jobs. Check the downstream systems, as described in\n" +
		"docs/operations/runbook.md#resume-after-a-restore-or-recovery.\n")
	if before.All {
		m.out.Printf("All consumers were already paused in this data. If an earlier restore or recovery did that, run the\n" +
			"commands that it printed. To resume every consumer:\n  kvclient inbox resume --all\n")
		return
	}
	if len(before.Paused) == 0 {
		m.out.Printf("Then resume them:\n  kvclient inbox resume --all\n")
		return
	}
	m.out.Printf("These consumers were already paused, and 'resume --all' would end that pause too:\n")
	for _, name := range before.Paused {
		m.out.Printf("  %s\n", cli.ShellWord(name, "CONSUMER"))
	}
	m.out.Printf("Until they may run, resume each other consumer by name, including any that is newer than this data:\n")
	for _, name := range before.Running {
		m.out.Printf("  kvclient inbox resume %s\n", consumerArgument(name))
	}
	if len(before.Running) == 0 {
		m.out.Printf("  kvclient inbox resume CONSUMER\n")
	}
}

// consumerArgument formats a name for a command line that the operator can paste.
func consumerArgument(name string) string {
	word := cli.ShellWord(name, "CONSUMER")
	if strings.HasPrefix(name, "-") {
		return "-- " + word
	}
	return word
}
