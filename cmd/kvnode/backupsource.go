package main

import (
	"log/slog"
	"os"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/backup/replay"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/sys/typed"
)

// sourceOptions are the flags that select and open a point of a continuous backup.
type sourceOptions struct {
	cluster, time       string
	index, revision     uint64
	identities, history []string
	ignoreDigests       bool
}

var pointFlags = []string{"to-time", "to-revision", "to-index"}

func (o *sourceOptions) define(fs *pflag.FlagSet) {
	fs.StringVar(&o.time, "to-time", "",
		"stop at the last entry at or before this `time`, such as 2026-03-01T14:30:00Z; the zone is required")
	fs.Uint64Var(&o.revision, "to-revision", 0, "stop at the last entry that does not exceed this `revision`")
	fs.Uint64Var(&o.index, "to-index", 0, "stop at this log `index`")
	fs.StringVar(&o.cluster, "from-cluster", "",
		"`ID` of the backed-up cluster, or its first digits, if the location holds several")
	fs.StringSliceVar(&o.history, "history", nil,
		"if copies of a cluster wrote to one backup, use the history that contains the object with this `name`; repeatable")
	fs.StringSliceVar(&o.identities, "identity", nil,
		"`file` with an age private key; repeat it for each key that the backup has used")
	fs.BoolVar(&o.ignoreDigests, "ignore-digests", false, "only warn if the rebuilt state differs from the recorded digests")
}

func (o *sourceOptions) clusterID() string { return strings.ToLower(strings.Trim(o.cluster, " /")) }

func (o *sourceOptions) target(fs *pflag.FlagSet) (t replay.Target, err error) {
	set := slices.DeleteFunc(slices.Clone(pointFlags), func(name string) bool { return !fs.Changed(name) })
	switch {
	case len(set) > 1:
		return t, usagef("%s and %s cannot be combined", cli.Where(fs, set[0]), cli.Where(fs, set[1]))
	case fs.Changed("to-index"):
		t.Index = &o.index
	case fs.Changed("to-revision"):
		t.Revision = &o.revision
	case fs.Changed("to-time"):
		// A guessed zone could silently restore a point that is hours away from the intended one.
		at, zoned := typed.Time(o.time)
		if !zoned {
			return t, usagef("%s is %q, must be a time with a zone, such as 2026-03-01T14:30:00Z or 2026-03-01T11:30:00-03:00",
				cli.Where(fs, "to-time"), o.time)
		}
		t.Time = &at
	}
	return t, nil
}

// openBackup returns a reader of a location, without contacting the store.
func (m *Main) openBackup(location string, o *sourceOptions) (*replay.Reader, error) {
	if info, err := os.Stat(location); err == nil && !info.IsDir() {
		return nil, usagef("%s is a file, not the location of a continuous backup; "+
			"check a backup file with 'kvclient snapshot inspect'", location)
	}
	store, err := objectstore.OpenWithEnv(location, m.getenv)
	if err != nil {
		return nil, &usageError{err}
	}
	keys, err := history.ReadKeys(o.identities)
	if err != nil {
		return nil, usagef("--identity: %w", err)
	}
	reader := replay.NewReader(store, keys, m.Stderr)
	reader.IgnoreDigests = o.ignoreDigests
	return reader, nil
}

func (m *Main) getenv(name string) string {
	for _, variable := range slices.Backward(m.Env) {
		if value, ok := strings.CutPrefix(variable, name+"="); ok {
			return value
		}
	}
	return ""
}

// tuneForReplay gives a restore or replay the memory settings of a node, whose work it repeats.
func (m *Main) tuneForReplay() { tuneMemory(slog.New(slog.NewTextHandler(m.Stderr, nil))) }
