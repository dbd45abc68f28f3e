package main

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/pflag"
)

// completeWord is the hidden command that the shell completion scripts run.
const completeWord = "__complete"

// completionScripts holds the script for each shell. The scripts get their candidates from
// kvclient, so they always match the installed version.
var completionScripts = map[string]string{
	"bash": `# kvclient completion for bash: source <(kvclient completion bash)
_kvclient() {
	local IFS=$'\n'
	COMPREPLY=($(compgen -W "$(kvclient __complete "${COMP_WORDS[@]:1:COMP_CWORD}")" -- "${COMP_WORDS[COMP_CWORD]}"))
}
complete -F _kvclient kvclient
`,
	"zsh": `# kvclient completion for zsh: source <(kvclient completion zsh)
_kvclient() {
	local -a candidates
	candidates=("${(@f)$(kvclient __complete "${(@)words[2,CURRENT]}")}")
	compadd -- $candidates
}
compdef _kvclient kvclient
`,
	"fish": `# kvclient completion for fish: kvclient completion fish | source
complete -c kvclient -f -a '(kvclient __complete (commandline -opc)[2..] (commandline -ct))'
`,
}

var completionCommand = &command{
	name: "completion", args: "bash | zsh | fish", summary: "Print a shell completion script.",
	examples: "source <(kvclient completion bash)\n", minArgs: 1, maxArgs: 1,
	words: []string{"bash", "zsh", "fish"},
	prepare: noFlags(func(_ context.Context, a *app, args []string) error {
		script, ok := completionScripts[strings.ToLower(args[0])]
		if !ok {
			return usagef("unsupported shell %q; use bash, zsh or fish", args[0])
		}
		a.print(script)
		return nil
	}),
}

// flagValues lists the allowed values of enumerated flags.
var flagValues = map[string][]string{
	"--output":      {"plain", "json", "table"},
	"-o":            {"plain", "json", "table"},
	"--consistency": {"linearizable", "serializable"},
	"--state":       messageStates(),
}

// complete prints the completions for the last word, one per line.
func (a *app) complete(words []string) {
	if len(words) == 0 {
		words = []string{""}
	}
	before, last := words[:len(words)-1], words[len(words)-1]
	for _, c := range a.candidates(before, last) {
		if strings.HasPrefix(c, last) {
			a.printf("%s\n", c)
		}
	}
}

// candidates returns the words that may come next on a command line, given the preceding words.
func (a *app) candidates(before []string, last string) []string {
	if n := len(before); n > 0 && flagValues[before[n-1]] != nil {
		return flagValues[before[n-1]]
	}
	c, rest, err := a.command(before)
	if c != nil && before[len(before)-1] == "--reason" {
		if fs, _ := a.flags(c); fs.Lookup("key-prefix") != nil { // elsewhere, a reason is free text
			return letterReasons
		}
	}
	switch dashed := strings.HasPrefix(last, "-"); {
	case errors.Is(err, errNoCommand) && dashed:
		return flagNames(a.globalFlags(""))
	case errors.Is(err, errNoCommand):
		return append(commandNames(), "help")
	case err != nil:
		return nil
	case c == nil:
		return commandNames() // the "help" command takes a command name
	case dashed:
		fs, _ := a.flags(c)
		return flagNames(fs)
	case slices.ContainsFunc(rest, func(w string) bool { return slices.Contains(c.words, w) }):
		return nil
	}
	return c.words
}

func commandNames() (names []string) {
	for _, c := range commands {
		names = append(names, c.name)
	}
	return names
}

func flagNames(fs *pflag.FlagSet) (names []string) {
	fs.VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			names = append(names, "--"+f.Name)
		}
	})
	return append(names, "--help")
}
