// Package cli holds the command-line code that kvnode and kvclient share: parsing of flags,
// environment variables and configuration files, spelling suggestions, and checked output.
package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/pflag"
)

// NewFlagSet returns a flag set that leaves all printing to its caller.
func NewFlagSet(name string) *pflag.FlagSet {
	fs := pflag.NewFlagSet(name, pflag.ContinueOnError)
	fs.SetOutput(io.Discard)
	fs.Usage = func() {}
	return fs
}

// Parse parses flags. It returns pflag.ErrHelp for --help.
func Parse(fs *pflag.FlagSet, args []string) error {
	return withSuggestion(fs, fs.ParseAll(args, func(f *pflag.Flag, text string) error { return set(fs, f, "--"+f.Name, text) }))
}

// withSuggestion adds the most similar flag name to an error about an unknown flag, even if the
// unknown flag was written with a single dash.
func withSuggestion(fs *pflag.FlagSet, err error) error {
	unknown, ok := errors.AsType[*pflag.NotExistError](err)
	if !ok {
		return err
	}
	name, _, _ := strings.Cut(cmp.Or(unknown.GetSpecifiedShortnames(), unknown.GetSpecifiedName()), "=")
	return fmt.Errorf("%w%s", err, suggestFlag(fs, "--", name))
}

// CommandFirst moves the first non-flag argument to the front, so that flags may precede a command.
// The result is empty if there is no command, except that --version without a command becomes the
// command "version". The flag set must define every flag that may precede a command. CommandFirst
// does not set any flag values.
func CommandFirst(fs *pflag.FlagSet, args []string) ([]string, error) {
	fs.SetInterspersed(false)
	ignore := func(*pflag.Flag, string) error { return nil }
	onlyFlags := func(args []string) bool {
		return len(args) == 0 || (fs.ParseAll(args, ignore) == nil && fs.NArg() == 0)
	}
	if i := slices.Index(args, "--version"); i >= 0 && onlyFlags(args[:i]) && onlyFlags(args[i+1:]) {
		return slices.Concat([]string{"version"}, args[:i], args[i+1:]), nil
	}
	err := fs.ParseAll(args, ignore)
	if err != nil || fs.NArg() == 0 {
		return nil, withSuggestion(fs, err)
	}
	before := args[:len(args)-fs.NArg()]
	return slices.Concat(fs.Args()[:1], before, fs.Args()[1:]), nil
}

// Environment sets flags from environment variables. For example, PREFIX_DATA_DIR sets --data-dir.
type Environment struct {
	// Prefix is the prefix of every variable name, for example KVNODE_.
	Prefix string
	// Variables is the whole environment, as NAME=value.
	Variables []string
	// Only lists the flags that environment variables may set. Setting any other flag is an error.
	// If the list is nil, all flags may be set.
	Only []string
}

// Variable returns the name of a flag's environment variable.
func (e *Environment) Variable(flag string) string {
	return e.Prefix + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// Fill assigns values from the environment to the flags that are not set yet. It ignores empty
// variables and hidden flags.
func (e *Environment) Fill(fs *pflag.FlagSet) (err error) {
	fs.VisitAll(func(f *pflag.Flag) {
		variable := e.Variable(f.Name)
		text := e.text(variable)
		switch {
		case err != nil || f.Changed || f.Hidden || text == "":
		case e.Only != nil && !slices.Contains(e.Only, f.Name):
			err = fmt.Errorf("%s is not supported as an environment variable; unset it and use --%s", variable, f.Name)
		default:
			if err = set(fs, f, variable, text); err == nil {
				err = fs.SetAnnotation(f.Name, origin, []string{variable})
			}
		}
	})
	return err
}

// Where names the source of a flag's value: an environment variable, a line of a file, or --flag.
func Where(fs *pflag.FlagSet, flag string) string {
	if f := fs.Lookup(flag); f != nil && len(f.Annotations[origin]) > 0 {
		return f.Annotations[origin][0]
	}
	return "--" + flag
}

func (e *Environment) text(variable string) string {
	for _, v := range e.Variables {
		if name, text, _ := strings.Cut(v, "="); name == variable {
			return text
		}
	}
	return ""
}
