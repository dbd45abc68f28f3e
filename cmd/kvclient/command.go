package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/internal/cli"
)

// command describes a kvclient subcommand.
type command struct {
	name, args, summary string
	// details is the text that follows the summary in the command's own help.
	details string
	// examples are shown in the help, one per line.
	examples string
	// words lists the valid first arguments of a command that has subcommands.
	words            []string
	minArgs, maxArgs int // maxArgs is -1 for no limit
	// writes reports whether the command modifies data and therefore supports --journal.
	writes bool
	// commands are the subcommands of a group. Each has a two-word name, such as "role set".
	commands []*command
	// prepare defines the command's flags and returns the function to run after they are parsed.
	prepare func(*pflag.FlagSet) runner
}

type runner func(ctx context.Context, a *app, args []string) error

// helpSection is a heading of the main help, with its commands.
type helpSection struct {
	heading  string
	commands []*command
}

// Both lists have the top-level commands in the order in which the help shows them. They are
// assigned in init to avoid an initialization cycle, because the help code refers to them.
var (
	helpSections []helpSection
	commands     []*command
)

func init() {
	helpSections = []helpSection{
		{"Keys and values", []*command{putCommand, getCommand, deleteCommand, listCommand, watchCommand, incrCommand,
			appendCommand, refreshCommand, casCommand, txnCommand, importCommand}},
		{"Jobs, locks and messages", []*command{onceCommand, lockCommand, locksCommand, holderCommand, inboxCommand}},
		{"Cluster administration", []*command{statusCommand, clientsCommand, clockCommand, memberCommand, settingsCommand,
			snapshotCommand}},
		{"Access control", []*command{authCommand, userCommand, roleCommand, tokenCommand}},
		{"Sizing and testing", []*command{capacityCommand, benchCommand, drillCommand}},
		{"Other commands", []*command{completionCommand, versionCommand}},
	}
	for _, s := range helpSections {
		commands = append(commands, s.commands...)
	}
}

func commandNamed(name string) *command {
	for _, c := range commands {
		if c.name == name {
			return c
		}
	}
	return nil
}

// allCommands returns all commands, including the subcommands of groups.
func allCommands() (all []*command) {
	for _, c := range commands {
		all = append(append(all, c), c.commands...)
	}
	return all
}

// subcommand returns the group's subcommand with the given name, or nil if there is none.
func (c *command) subcommand(word string) *command {
	for _, m := range c.commands {
		if m.name == c.name+" "+word {
			return m
		}
	}
	return nil
}

func (c *command) usage() string {
	if c.args == "" {
		return "no arguments"
	}
	return "the arguments " + c.args
}

func (c *command) description() string { return strings.TrimSpace(c.summary + "\n" + c.details) }

// synopsis returns the usage line, subcommands and examples.
func (c *command) synopsis() string {
	var b strings.Builder
	fmt.Fprintf(&b, "Usage: kvclient %s\n", strings.TrimSpace(c.name+" [flags] "+c.args))
	if len(c.commands) > 0 {
		fmt.Fprintf(&b, "\nCommands:\n%s", summaries(c.commands))
	}
	if c.examples != "" {
		fmt.Fprintf(&b, "\nExamples:\n")
		for line := range strings.Lines(c.examples) {
			fmt.Fprintf(&b, "  %s", line)
		}
	}
	return b.String()
}

func (c *command) help(fs *pflag.FlagSet) string {
	var b strings.Builder
	b.WriteString(c.description() + "\n\n" + c.synopsis())
	own, global := splitFlags(fs)
	if own.HasAvailableFlags() {
		fmt.Fprintf(&b, "\nFlags:\n%s", own.FlagUsagesWrapped(helpWidth))
	}
	return b.String() + globalHelp(global)
}

const helpWidth = 100

func globalHelp(fs *pflag.FlagSet) string {
	return "\nGlobal flags:\n" + fs.FlagUsagesWrapped(helpWidth) + `
Environment variables can set the global flags (except --json), --journal, --journal-ttl,
--consistency and --max-age: for example, KVCLIENT_TLS_CA sets --tls-ca.
Put -- before an argument that starts with a dash.
`
}

// splitFlags separates a command's own flags from the global flags. A global flag that the command
// redefines counts as the command's own.
func splitFlags(fs *pflag.FlagSet) (own, global *pflag.FlagSet) {
	own, global = cli.NewFlagSet(""), cli.NewFlagSet("")
	common := new(app).globalFlags("")
	fs.VisitAll(func(f *pflag.Flag) {
		if g := common.Lookup(f.Name); g != nil && g.Usage == f.Usage {
			global.AddFlag(f)
		} else {
			own.AddFlag(f)
		}
	})
	return own, global
}

// summaries formats the name and summary of each command, one per line.
func summaries(list []*command) string {
	var b strings.Builder
	width := 0
	for _, c := range list {
		width = max(width, len(c.name))
	}
	for _, c := range list {
		fmt.Fprintf(&b, "  %-*s %s\n", width, c.name, c.summary)
	}
	return b.String()
}

func (a *app) help(args []string) error {
	if len(args) > 0 {
		c, _, err := a.command(args)
		if err != nil {
			return err
		}
		if c == nil {
			return a.help(nil)
		}
		fs, _ := a.flags(c)
		a.print(c.help(fs))
		return nil
	}
	a.print("kvclient is the command-line client for kvonce.\n\nUsage: kvclient COMMAND [flags] [arguments]\n")
	for _, s := range helpSections {
		a.printf("\n%s:\n%s", s.heading, summaries(s.commands))
	}
	a.print("\nRun 'kvclient help COMMAND' for a command's flags and examples.\n")
	a.print(globalHelp(a.globalFlags("")) + exitHelp())
	return nil
}

// noFlags returns the prepare function for a command that has no flags of its own.
func noFlags(run runner) func(*pflag.FlagSet) runner {
	return func(*pflag.FlagSet) runner { return run }
}

// group returns a command that consists of subcommands.
func group(name, summary, examples string, members []*command) *command {
	c := &command{name: name, args: "COMMAND ...", summary: summary, examples: examples, maxArgs: -1, commands: members}
	for _, m := range members {
		c.words = append(c.words, strings.TrimPrefix(m.name, name+" "))
	}
	c.prepare = noFlags(func(context.Context, *app, []string) error {
		return usagef("%s requires a subcommand: %s", name, strings.Join(c.words, ", "))
	})
	return c
}

// synonyms maps command names from other tools to their kvclient equivalents. It is used only for
// suggestions.
var synonyms = map[string][]string{
	"set": {"put"}, "ls": {"list"}, "rm": {"delete", "remove"}, "remove": {"delete"}, "delete": {"remove"},
	"add": {"set", "create"}, "create": {"set"}, "revoke": {"delete"}, "increment": {"incr"}, "backup": {"snapshot"},
}

// unknownCommand returns an error that suggests the most similar of the given names. The parent
// argument is empty for a top-level command.
func unknownCommand(parent, word string, names []string) error {
	hint := cli.Suggest(word, names...)
	for _, synonym := range synonyms[word] {
		if slices.Contains(names, synonym) {
			hint = cli.Suggest(synonym, synonym)
		}
	}
	hint = cmp.Or(hint, "; see '"+strings.TrimSpace("kvclient help "+parent)+"'")
	return usagef("unknown command %q%s", strings.TrimSpace(parent+" "+word), hint)
}
