package cli

import (
	"slices"
	"strings"

	"github.com/agnivade/levenshtein"
	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/internal/sys/typed"
)

const (
	// maxTypos is the maximum edit distance between a word and a suggested name. For short names,
	// the maximum is half the length.
	maxTypos = 3
	// minAbbreviation is the minimum length of a prefix that counts as an abbreviation of a name.
	minAbbreviation = 3
)

// Suggest returns "; did you mean NAME?" with the name that is most similar to the given word, or
// "" if no name is similar enough.
func Suggest(word string, names ...string) (hint string) {
	bare := func(s string) string { return typed.Name(strings.TrimLeft(s, "-")) }
	word = bare(word)
	least := min(maxTypos, len(word)/2) + 1
	for _, name := range names {
		if d := distance(word, bare(name)); d < least {
			least, hint = d, "; did you mean "+name+"?"
		}
	}
	return hint
}

// distance returns the edit distance between two strings, except that an abbreviation or a swap of
// two letters counts as 1.
func distance(word, name string) int {
	letters := func(s string) string { return string(slices.Sorted(slices.Values([]rune(s)))) }
	d := levenshtein.ComputeDistance(word, name)
	if (len(word) >= minAbbreviation && strings.HasPrefix(name, word)) || (d == 2 && letters(word) == letters(name)) {
		return min(d, 1)
	}
	return d
}

func suggestFlag(fs *pflag.FlagSet, dashes, word string) string {
	var names []string
	fs.VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			names = append(names, dashes+f.Name)
		}
	})
	return Suggest(word, names...)
}

// SwitchHint returns a hint if an unexpected argument comes from writing "--flag false" for a
// boolean flag, and "" otherwise. That syntax cannot be supported, because in "delete --prefix
// false" the word "false" is a key.
func SwitchHint(fs *pflag.FlagSet, args []string) string {
	for i := 1; i < len(args); i++ {
		name, isFlag := strings.CutPrefix(args[i-1], "--")
		_, err := typed.Bool(args[i])
		if f := fs.Lookup(name); isFlag && err == nil && f != nil && f.Value.Type() == "bool" {
			return "; did you mean --" + name + "=" + args[i] + "?"
		}
	}
	return ""
}
