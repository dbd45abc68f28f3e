package main

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/refdoc"
)

//go:generate go test -run TestReference . -update-docs

const referenceIntroduction = "# kvclient reference\n\n" +
	"This page describes every command and flag. For examples, run `kvclient COMMAND --help` or read the\n" +
	"[guide](../store/cli.md). See also the [value syntax](../store/cli.md#value-syntax) and the\n" +
	"[exit codes](errors.md#exit-codes-of-kvclient).\n\n" +
	"Flags may appear before or after the command. Put `--` before an argument that starts with a dash.\n\n"

const environmentRules = "\nA flag takes precedence over its variable, and an empty variable is ignored. An empty `KVCLIENT_JOURNAL` therefore\n" +
	"means no journal, so use `--journal` in scripts. Setting a variable for any other flag of the command, such as\n" +
	"`KVCLIENT_PREFIX`, is an error. Connections to other machines also honor `HTTPS_PROXY` and `NO_PROXY`.\n"

// wildcard matches a pattern such as 'orders/*', or a bare asterisk, which Markdown could read as emphasis.
var wildcard = regexp.MustCompile(`'?([\w/]*\*)'?`)

func TestReference(t *testing.T) {
	var a app
	var links, variables []string
	for _, c := range commands {
		links = append(links, refdoc.Link(c.name))
	}
	for _, name := range envFlags {
		variables = append(variables, "`"+a.environment().Variable(name)+"`")
	}
	index := refdoc.Index{}
	page := referenceIntroduction + refdoc.Wrap("Commands: "+strings.Join(links, ", ")+".") +
		"\n## Global flags\n" + index.Flags("Global flags", a.globalFlags("")) + "\n## Environment variables\n\n" +
		refdoc.Wrap("Each of these variables sets the flag of the same name: "+strings.Join(variables, ", ")+".") +
		environmentRules
	for _, c := range allCommands() {
		page += commandReference(c, index)
	}
	doctest.Generated(t, "docs/reference/kvclient.md", wildcard.ReplaceAllString(page, "`$1`"))
}

func commandReference(c *command, index refdoc.Index) string {
	level := strings.Repeat("#", 2+strings.Count(c.name, " "))
	text := fmt.Sprintf("\n%s %s\n\n%s\n", level, c.name, c.description())
	if c.name == "txn" {
		text += "See [Transactions](../store/transactions.md) for the JSON format.\n"
	}
	if c.commands != nil {
		return text
	}
	if c.args != "" {
		text += "\nUsage: `kvclient " + c.name + " " + c.args + "`\n"
	}
	fs, _ := new(app).flags(c)
	own, _ := splitFlags(fs)
	return text + index.Flags(c.name, own)
}
