// Package refdoc formats the flags, parameters and fields of the generated reference pages.
package refdoc

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

// Option is a flag, parameter or field. Syntax is its name and type in Markdown.
type Option struct {
	Name, Syntax, Description string
	Required                  bool
}

// Index maps each option of a page to the heading under which it was first described.
type Index map[Option]string

// Describe formats the options under a heading as a table, whose first column has the given title.
// If an earlier section has an identical option, it links to that section instead, unless the option is required.
func (index Index) Describe(heading, title string, options []Option) string {
	return index.describe(heading, title, options, 1)
}

// describe links only to sections that have at least minShared of the options, and repeats the other options.
func (index Index) describe(heading, title string, options []Option, minShared int) string {
	count := map[string]int{}
	for _, o := range options {
		count[index[o]]++
	}
	var rows [][]string
	var sections []string
	shared := map[string][]string{}
	for _, o := range options {
		section, seen := index[o]
		if !seen || o.Required || count[section] < minShared {
			index[o] = cmp.Or(section, heading)
			rows = append(rows, []string{o.Syntax, o.Description})
			continue
		}
		if shared[section] == nil {
			sections = append(sections, section)
		}
		shared[section] = append(shared[section], "`"+o.Name+"`")
	}
	text, lead := "", title+"s: "
	if rows != nil {
		text, lead = "\n"+doctest.Table([]string{title, "Description"}, rows), "Other "+strings.ToLower(lead)
	}
	var links []string
	for _, section := range sections {
		links = append(links, strings.Join(shared[section], ", ")+" (see "+Link(section)+")")
	}
	if links != nil {
		text += "\n" + lead + strings.Join(links, ";\n") + ".\n"
	}
	return text
}

// Flags describes the visible flags of a command. It omits defaults that are empty, zero or false.
func (index Index) Flags(heading string, fs *pflag.FlagSet) string {
	var options []Option
	fs.VisitAll(func(f *pflag.Flag) {
		if f.Hidden {
			return
		}
		argument, usage := pflag.UnquoteUsage(f)
		syntax := strings.TrimSpace("--" + f.Name + " " + argument)
		if f.Shorthand != "" {
			syntax = "-" + f.Shorthand + ", " + syntax
		}
		if value := strings.Trim(f.DefValue, "[]"); !slices.Contains([]string{"", "0", "0s", "false"}, value) {
			usage += " (default `" + value + "`)"
		}
		options = append(options, Option{Name: "--" + f.Name, Syntax: "`" + syntax + "`", Description: usage})
	})
	return index.describe(heading, "Flag", options, 3)
}

var (
	anchor   = strings.NewReplacer(" ", "-", "/", "", "{", "", "}", "", ".", "")
	fullLine = regexp.MustCompile(`(.{1,120})(?: |\n|$)`)
)

// Link returns a link to a heading of the same page.
func Link(heading string) string {
	return "[" + heading + "](#" + anchor.Replace(strings.ToLower(heading)) + ")"
}

// Wrap breaks text into lines of at most 120 characters.
func Wrap(text string) string { return fullLine.ReplaceAllString(strings.TrimSpace(text), "$1\n") }
