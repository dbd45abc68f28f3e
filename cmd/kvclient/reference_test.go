package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

//go:generate go test -run TestReference . -update-docs

const referenceIntroduction = "# kvclient reference\n\n" +
	"Flags may appear before or after the command. Put `--` before an argument that starts with a dash.\n" +
	"See also the [guide](../store/cli.md), the [value syntax](../store/cli.md#value-syntax) and the\n" +
	"[exit codes](errors.md).\n\n"

const environmentIntroduction = "\n## Environment variables\n\n" +
	"A flag takes precedence over its variable, and an empty variable is ignored. An empty `KVCLIENT_JOURNAL` therefore means no journal, so use `--journal` in scripts. Setting a variable for\n" +
	"any other flag of the command, such as `KVCLIENT_PREFIX`, is an error. Connections to other machines\n" +
	"also honor `HTTPS_PROXY` and `NO_PROXY`.\n\n"

func TestReference(t *testing.T) {
	var a app
	var index, environment [][]string
	for _, c := range commands {
		index = append(index, []string{fmt.Sprintf("[`%s`](#%[1]s)", c.name), c.summary})
	}
	for _, name := range envFlags {
		environment = append(environment, []string{"`" + a.environment().Variable(name) + "`", "`--" + name + "`"})
	}
	page := referenceIntroduction + doctest.Table([]string{"Command", "Description"}, index) +
		"\n## Global flags\n\n" + flagTable(a.globalFlags("")) +
		environmentIntroduction + doctest.Table([]string{"Variable", "Flag"}, environment)
	for _, c := range allCommands() {
		page += commandReference(c)
	}
	doctest.Generated(t, "docs/reference/kvclient.md", page)
}

func commandReference(c *command) string {
	level := strings.Repeat("#", 2+strings.Count(c.name, " "))
	text := fmt.Sprintf("\n%s %s\n\n%s\n", level, c.name, strings.ReplaceAll(c.description(), "*", "`*`"))
	if c.commands != nil {
		return text
	}
	text += "\nUsage: `kvclient " + strings.TrimSpace(c.name+" [flags] "+c.args) + "`\n"
	fs, _ := new(app).flags(c)
	if own, _ := splitFlags(fs); own.HasFlags() {
		text += "\n" + flagTable(own)
	}
	if c.examples != "" {
		text += "\n```text\n" + c.examples + "```\n"
	}
	return text
}

func flagTable(fs *pflag.FlagSet) string {
	var rows [][]string
	fs.VisitAll(func(f *pflag.Flag) {
		if f.Hidden {
			return
		}
		kind, usage := pflag.UnquoteUsage(f)
		name, value := strings.TrimSpace("--"+f.Name+" "+kind), strings.Trim(f.DefValue, "[]")
		if f.Shorthand != "" {
			name = "-" + f.Shorthand + ", " + name
		}
		row := []string{"`" + name + "`", "", usage}
		if !slices.Contains([]string{"", "0", "0s", "false"}, value) {
			row[1] = "`" + value + "`"
		}
		rows = append(rows, row)
	})
	return doctest.Table([]string{"Flag", "Default", "Description"}, rows)
}
