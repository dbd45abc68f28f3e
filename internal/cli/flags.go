// Package cli is what kvnode and kvclient have in common as commands: they read flags and variables as people type them, and notice
// when what they print gets lost.
package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/internal/typed"
)

// NewFlagSet makes a flag set that leaves all printing to its caller.
func NewFlagSet(name string) *pflag.FlagSet {
	fs := pflag.NewFlagSet(name, pflag.ContinueOnError)
	fs.SetOutput(io.Discard)
	fs.Usage = func() {}
	return fs
}

// Parse reads flags. The error is pflag.ErrHelp when help was asked for.
func Parse(fs *pflag.FlagSet, args []string) error {
	return meant(fs, fs.ParseAll(args, func(f *pflag.Flag, text string) error { return set(fs, f, "--"+f.Name, text) }))
}

// meant adds to the error about a flag that there isn't which one it may be, also for one with a single dash.
func meant(fs *pflag.FlagSet, err error) error {
	unknown, ok := errors.AsType[*pflag.NotExistError](err)
	if !ok {
		return err
	}
	name, _, _ := strings.Cut(cmp.Or(unknown.GetSpecifiedShortnames(), unknown.GetSpecifiedName()), "=")
	return fmt.Errorf("%w%s", err, nearest(fs, "--", name))
}

// CommandFirst brings the first argument that isn't a flag to the front, so that flags may stand before a command. There is none
// when the result is empty. The set must have every flag that may stand there, and isn't changed.
func CommandFirst(fs *pflag.FlagSet, args []string) ([]string, error) {
	fs.SetInterspersed(false)
	err := fs.ParseAll(args, func(*pflag.Flag, string) error { return nil })
	if err != nil || fs.NArg() == 0 {
		return nil, meant(fs, err)
	}
	before := args[:len(args)-fs.NArg()]
	return slices.Concat(fs.Args()[:1], before, fs.Args()[1:]), nil
}

// Environment sets flags by variables: --data-dir by PREFIX_DATA_DIR.
type Environment struct {
	// Prefix begins the names of the variables, KVNODE_ for one.
	Prefix string
	// Variables are all that there are, as NAME=value.
	Variables []string
	// Only names the flags that variables may set, nil for all. A variable for another flag is refused.
	Only []string
}

// Variable returns the name of the variable of a flag.
func (e *Environment) Variable(flag string) string {
	return e.Prefix + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// Fill sets the flags that weren't given. A variable without text is as if it wasn't set, and hidden flags have none.
func (e *Environment) Fill(fs *pflag.FlagSet) (err error) {
	fs.VisitAll(func(f *pflag.Flag) {
		variable := e.Variable(f.Name)
		text := e.text(variable)
		switch {
		case err != nil || f.Changed || f.Hidden || text == "":
		case e.Only != nil && !slices.Contains(e.Only, f.Name):
			err = fmt.Errorf("%s: a variable can't change what a command does; write --%s", variable, f.Name)
		default:
			if err = set(fs, f, variable, text); err == nil {
				err = fs.SetAnnotation(f.Name, origin, []string{variable})
			}
		}
	})
	return err
}

// origin is the annotation of a flag that a variable has set.
const origin = "variable"

// Where names what was typed for a flag: the variable that has set it, or --flag.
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

// set gives a flag what was typed, and names where it was typed when that is invalid.
func set(fs *pflag.FlagSet, f *pflag.Flag, where, text string) error {
	err := fs.Set(f.Name, clean(f.Value.Type(), text))
	if _, invalid := errors.AsType[*pflag.InvalidValueError](err); !invalid {
		return err
	}
	if wanted, ok := forms[f.Value.Type()]; ok {
		return fmt.Errorf("%s is %q, must be %s", where, text, wanted)
	}
	return fmt.Errorf("%s is %q: %w", where, text, errors.Unwrap(err))
}

// forms says what a flag of a type takes.
var forms = map[string]string{
	"bool": "true or false", "duration": "a time with its unit, such as 500ms, 90s or 24h",
	"int": "a whole number of 64 bits", "int64": "a whole number of 64 bits", "uint64": "a whole number of 64 bits that isn't negative",
}

// clean returns a text as pflag takes it for a type. What a flag of text gets is its own.
func clean(kind, text string) string {
	switch kind {
	case "int", "int64", "uint64":
		return typed.Number(text)
	case "duration":
		return strings.ReplaceAll(text, " ", "")
	case "bool":
		return strings.TrimSpace(text)
	case "stringSlice":
		return strings.Join(typed.List(text), ",")
	}
	return text
}
