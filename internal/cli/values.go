package cli

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/internal/sys/typed"
)

// Flag annotations.
const (
	origin     = "origin" // the environment variable or file line that set the flag
	enumValues = "enum"
	byteSize   = "size"
)

// Enum restricts a string flag to the given values, which are then accepted in any letter case.
// The empty string stays valid if it is the default.
func Enum(fs *pflag.FlagSet, name string, values ...string) {
	annotate(fs, name, enumValues, values)
}

// Size makes integer flags accept sizes such as 8GiB.
func Size(fs *pflag.FlagSet, names ...string) {
	for _, name := range names {
		annotate(fs, name, byteSize, []string{})
	}
}

func annotate(fs *pflag.FlagSet, name, key string, values []string) {
	if err := fs.SetAnnotation(name, key, values); err != nil {
		panic(err) // the flag is not defined
	}
}

// integerRanges describes the values of each integer flag type.
var integerRanges = map[string]string{
	"int":    "an integer that fits in 64 bits",
	"int64":  "an integer that fits in 64 bits",
	"uint64": "a non-negative integer that fits in 64 bits",
}

// set parses text and assigns it to a flag. If the text is invalid, the error names its source.
func set(fs *pflag.FlagSet, f *pflag.Flag, where, text string) error {
	value, err := normalize(f, text)
	if err != nil {
		return fmt.Errorf("%s is %q, %w", where, text, err)
	}
	err = fs.Set(f.Name, value)
	if _, invalid := errors.AsType[*pflag.InvalidValueError](err); !invalid {
		return err
	}
	if bounds, ok := integerRanges[f.Value.Type()]; ok {
		return fmt.Errorf("%s is %q, must be %s", where, text, bounds)
	}
	return fmt.Errorf("%s is %q: %w", where, text, errors.Unwrap(err))
}

// normalize converts text to the form that pflag parses. Plain strings are left unchanged.
func normalize(f *pflag.Flag, text string) (string, error) {
	switch kind := f.Value.Type(); {
	case f.Annotations[enumValues] != nil && text != f.DefValue:
		return typed.Enum(text, f.Annotations[enumValues]...)
	case f.Annotations[byteSize] != nil:
		return format(typed.Size(strings.TrimPrefix(strings.TrimSpace(text), "+")))
	case integerRanges[kind] != "":
		return typed.Number(text), nil
	case kind == "duration":
		return format(typed.Duration(text))
	case kind == "bool":
		return format(typed.Bool(text))
	case kind == "stringSlice":
		return strings.Join(typed.List(text), ","), nil
	}
	return text, nil
}

func format(value any, err error) (string, error) { return fmt.Sprint(value), err }
