package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/pflag"
)

// command is one thing kvclient can do.
type command struct {
	name, args, summary string
	// examples are shown in the help, one a line.
	examples string
	// words are what the first argument may be, for commands that have commands of their own.
	words            []string
	minArgs, maxArgs int // maxArgs -1 for any number
	// writes tells that the command changes data, so that it can have a journal.
	writes bool
	// commands are those of a group, each of which is named by two words.
	commands []*command
	// prepare defines the flags and returns what runs once they are read.
	prepare func(*pflag.FlagSet) runner
}

type runner func(ctx context.Context, a *app, args []string) error

// commands in the order of the help. It is filled by init, because help reads it.
var commands []*command

func init() {
	commands = []*command{
		putCommand, getCommand, deleteCommand, listCommand, incrCommand, appendCommand, casCommand, txnCommand,
		inboxCommand, statusCommand, clientsCommand, memberCommand, settingsCommand, authCommand, userCommand, roleCommand, tokenCommand, snapshotCommand, benchCommand, drillCommand, completionCommand, versionCommand,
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

// everyCommand returns the commands with those of groups.
func everyCommand() (all []*command) {
	for _, c := range commands {
		all = append(append(all, c), c.commands...)
	}
	return all
}

// member returns the command of a group that a word names, or nil.
func (c *command) member(word string) *command {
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

func (c *command) help(fs *pflag.FlagSet) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n\nUsage: kvclient %s\n", c.summary, strings.TrimSpace(c.name+" [flags] "+c.args))
	if len(c.commands) > 0 {
		fmt.Fprintf(&b, "\nCommands:\n%s", summaries(c.commands))
	}
	if c.examples != "" {
		fmt.Fprintf(&b, "\nExamples:\n")
		for line := range strings.Lines(c.examples) {
			fmt.Fprintf(&b, "  %s", line)
		}
	}
	fmt.Fprintf(&b, "\nFlags:\n%s\nVariables set those that say how a command is run, KVCLIENT_ENDPOINTS for --endpoints:\n%s.\nAfter -- everything is an argument, values that begin with - too.\n", fs.FlagUsages(), strings.Join(variables, ", "))
	return b.String()
}

// summaries lists commands with what they do.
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
	a.print("kvclient talks to a kvonce cluster.\n\nUsage: kvclient COMMAND [flags] [arguments]\n\nCommands:\n")
	a.print(summaries(commands) + "\n'kvclient help COMMAND' shows flags and examples.\n" + exitHelp())
	return nil
}

// noFlags is for commands without flags of their own.
func noFlags(run runner) func(*pflag.FlagSet) runner {
	return func(*pflag.FlagSet) runner { return run }
}

// unknownOf is for a group whose command isn't among its own.
func unknownOf(group string) func(*pflag.FlagSet) runner {
	return noFlags(func(_ context.Context, _ *app, args []string) error {
		return usagef("there is no command %q; see 'kvclient help %s'", group+" "+args[0], group)
	})
}
