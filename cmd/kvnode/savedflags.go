package main

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/sys/durable"
)

// flagsFile is the file in the data directory that holds the saved flags. A version rejects a
// file with a flag that it does not know, so flags that were added later have files of their own.
const flagsFile = "flags.yaml"

// holdFlag is saved too, because omitting it by accident would raise the feature level permanently.
// Its file is holdFile.
const (
	holdFlag = "hold-feature-level"
	holdFile = "hold.yaml"
)

// initialAuthFlag is saved in initialAuthFile, because a founder that restarts with its saved
// --initial-cluster would otherwise found an open cluster.
const (
	initialAuthFlag = "initial-auth"
	initialAuthFile = "initial-auth.yaml"
)

// networkFlags specify the node's cluster, addresses and TLS.
var networkFlags = []string{"cluster-name", "initial-cluster", "join", "listen-client", "listen-raft", "listen-http",
	"advertise-client", "advertise-raft", "advertise-http", "tls-cert", "tls-key", "tls-ca", "require-tls"}

// safeguards are the backup, audit and peer verification flags. If one of them is omitted by
// accident, the node still starts, and the mistake may go unnoticed until it is too late.
var safeguards = []string{"backup-dir", "backup-every", "backup-keep", "audit-log", "audit-writes", "tls-peer-ca", "tls-peer-names"}

// continuousBackupFlags are safeguards too. They are saved in backupFile.
var continuousBackupFlags = []string{"backup-to", "backup-recipient", "backup-retention"}

const backupFile = "backup.yaml"

// savedFlags are the flags that keep their value from the previous start unless they are set
// explicitly.
var savedFlags = slices.Concat(networkFlags, safeguards)

// loadSavedFlags fills unset flags with the values saved at the previous start. If the --config
// file contains any network flag, the saved values are ignored, so that deleting a line from that
// file takes effect. The exception is holdFlag, because releasing it cannot be undone.
func (o *nodeOptions) loadSavedFlags(flags *pflag.FlagSet) error {
	written := new(nodeOptions).flags()
	var err error
	if o.file != "" {
		err = cli.FillFile(written, o.file)
	}
	if err == nil && !slices.ContainsFunc(networkFlags, written.Changed) {
		err = errors.Join(o.fillSaved(flags, flagsFile), o.fillSaved(flags, backupFile), o.fillSaved(flags, initialAuthFile))
	}
	if err == nil {
		err = o.fillSaved(flags, holdFile)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return &usageError{err}
	}
	return nil
}

// fillSaved fills unset flags from a file in the data directory, if that file exists.
func (o *nodeOptions) fillSaved(flags *pflag.FlagSet, file string) error {
	if err := cli.FillFile(flags, filepath.Join(o.config.DataDir, file)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// saveFlags writes savedFlags to the data directory, with absolute paths.
func (o *nodeOptions) saveFlags(flags *pflag.FlagSet) error {
	for _, path := range []string{"tls-cert", "tls-key", "tls-ca", "tls-peer-ca", "backup-dir", "backup-to", "audit-log"} {
		if f := flags.Lookup(path); f != nil && isPath(f.Value.String()) {
			full, err := filepath.Abs(f.Value.String())
			if err != nil {
				return err
			}
			if err := flags.Set(path, full); err != nil {
				return err
			}
		}
	}
	return errors.Join(o.writeSaved(flags, flagsFile, savedFlags...),
		o.saveIf(o.config.HoldLevel != 0, flags, holdFile, holdFlag),
		o.saveIf(o.config.InitialAuth, flags, initialAuthFile, initialAuthFlag),
		o.saveIf(slices.ContainsFunc(continuousBackupFlags, flags.Changed), flags, backupFile, continuousBackupFlags...))
}

func isPath(value string) bool { return value != "" && value != "-" && !objectstore.IsURL(value) }

// saveIf writes a file of saved flags if it is needed, and otherwise removes it.
func (o *nodeOptions) saveIf(needed bool, flags *pflag.FlagSet, file string, names ...string) error {
	if needed {
		return o.writeSaved(flags, file, names...)
	}
	if err := os.Remove(filepath.Join(o.config.DataDir, file)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// writeSaved writes those of the named flags that are set to a file in the data directory.
func (o *nodeOptions) writeSaved(flags *pflag.FlagSet, file string, names ...string) error {
	text, err := flagsAsYAML(flags, func(f *pflag.Flag) bool { return f.Changed && slices.Contains(names, f.Name) }, false)
	if err != nil {
		return err
	}
	name := filepath.Join(o.config.DataDir, file)
	if old, err := os.ReadFile(name); err == nil && string(old) == string(text) {
		return nil
	}
	return durable.WriteFile(name, text)
}
