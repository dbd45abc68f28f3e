package main

import (
	"fmt"
	"slices"

	"github.com/spf13/pflag"
)

// droppedSafeguards describes each safeguard of the previous start that is now omitted. That happens
// when a --config file replaces the saved flags. An explicit value, even an empty one, is intended.
func (o *nodeOptions) droppedSafeguards(flags *pflag.FlagSet) (messages []string) {
	saved := new(nodeOptions).flags()
	for _, file := range []string{flagsFile, backupFile} {
		if err := o.fillSaved(saved, file); err != nil {
			messages = append(messages, fmt.Sprintf("cannot compare the flags with those of the previous start: %v", err))
		}
	}
	for _, name := range slices.Concat(safeguards, continuousBackupFlags, []string{"tls-cert", "require-tls"}) {
		if f := saved.Lookup(name); f.Value.String() != f.DefValue && !flags.Changed(name) {
			messages = append(messages, fmt.Sprintf("the previous start had --%s=%s, which no longer applies because %s omits it; "+
				"to keep it, add %s to that file", name, f.Value, o.file, name))
		}
	}
	return messages
}
