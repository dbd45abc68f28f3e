package main

//go:generate go test -run TestReference . -update-docs

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"text/template"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/refdoc"
)

func TestReferenceKvnode(t *testing.T) {
	type command struct{ Name, Help, Flags string }
	var commands []command
	index := refdoc.Index{}
	nodeFlags := index.Flags("node flags", new(nodeOptions).flags())
	helps := commandHelps()
	for _, name := range slices.Sorted(maps.Keys(helps)) {
		fs, note := helps[name].flags, ""
		if fs.Name() == "kvnode" {
			new(nodeOptions).flags().VisitAll(func(f *pflag.Flag) { require.NoError(t, fs.MarkHidden(f.Name)) })
			note = "\nThis command also accepts all [node flags](#node-flags).\n"
		}
		commands = append(commands, command{name, helps[name].text, index.Flags("kvnode "+name, fs) + note})
	}
	generatePage(t, "kvnode.md", map[string]any{
		"Help": nodeHelp, "Flags": nodeFlags, "Commands": commands,
		"NetworkFlags": flagList(networkFlags), "Safeguards": flagList(safeguards),
	})
}

func TestReferenceSettings(t *testing.T) {
	var rows [][]string
	for i, s := range fsm.SettingInfos() {
		change := fsm.Command{Changes: []fsm.Change{{Setting: fsm.Setting(i)}}}
		rows = append(rows, []string{
			inlineCode(s.Name), inlineCode(formatSetting(s, s.Default)), settingRange(s), s.Unit,
			fmt.Sprint(change.Level()), asSentence(s.Description),
		})
	}
	header := []string{"Setting", "Default", "Range", "Unit", "Feature level", "Description"}
	generatePage(t, "settings.md", doctest.Table(header, rows))
}

// generatePage renders a reference page from its template in testdata.
func generatePage(t *testing.T, name string, data any) {
	page, err := template.ParseFiles("testdata/" + name + ".tmpl")
	require.NoError(t, err)
	var text strings.Builder
	require.NoError(t, page.Option("missingkey=error").Execute(&text, data))
	doctest.Generated(t, "docs/reference/"+name, text.String())
}

func envVariable(flag string) string { return (&cli.Environment{Prefix: envPrefix}).Variable(flag) }

func flagList(names []string) string { return "`--" + strings.Join(names, "`, `--") + "`" }

func asSentence(text string) string { return strings.ToUpper(text[:1]) + text[1:] + "." }

func inlineCode(text string) string {
	if text == "" {
		return ""
	}
	return "`" + text + "`"
}
