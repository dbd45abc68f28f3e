package main

import (
	"cmp"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/sys/typed"
)

var letterReasons = []string{"rejected", "key_conflict", "resolved"}

// filterFlags holds the flags that select messages or dead letters.
type filterFlags struct {
	fs           *pflag.FlagSet
	filter       client.InboxFilter
	since, until string
}

// define defines the flags. The event is what an item's time refers to.
func (f *filterFlags) define(fs *pflag.FlagSet, event string) {
	f.fs = fs
	fs.StringVar(&f.filter.KeyPrefix, "key-prefix", "", "only message keys that start with this `prefix`")
	fs.StringVar(&f.filter.DownstreamKey, "downstream-key", "", "only the message with this downstream `key` or step key")
	fs.StringVar(&f.filter.ErrorText, "error", "", "only those whose error contains this `text`, ignoring case")
	fs.DurationVar(&f.filter.MinAge, "older-than", 0, "only those that "+event+" at least this long ago, in cluster time")
	fs.StringVar(&f.since, "since", "", "only those that "+event+" at or after this `time`: 2026-03-01T14:30:00Z, "+
		"2026-03-01 (in UTC unless a zone is given), or 2h for two hours ago")
	fs.StringVar(&f.until, "until", "", "only those that "+event+" before this `time`")
}

func (f *filterFlags) defineForLetters(fs *pflag.FlagSet) {
	f.define(fs, "were last delivered")
	fs.StringVar(&f.filter.Reason, "reason", "", "only dead letters with this reason: "+strings.Join(letterReasons, ", "))
	cli.Enum(fs, "reason", letterReasons...)
}

// parse returns the filter, which is the zero value if no flag restricts the selection.
func (f *filterFlags) parse() (client.InboxFilter, error) {
	filter := f.filter
	if err := requireValues(f.fs, "key-prefix", "downstream-key", "error", "reason", "since", "until"); err != nil {
		return filter, err
	}
	var sinceErr, untilErr error
	now := time.Now()
	filter.Since, sinceErr = timeFlag("since", f.since, now)
	filter.Until, untilErr = timeFlag("until", f.until, now)
	filter.DownstreamKey = strings.TrimSpace(filter.DownstreamKey)
	switch {
	case filter.MinAge < 0:
		return filter, usagef("--older-than is %v, must not be negative", filter.MinAge)
	case !filter.Until.IsZero() && !filter.Since.Before(filter.Until):
		return filter, usagef("--since %s must be earlier than --until %s", f.since, f.until)
	}
	return filter, cmp.Or(sinceErr, untilErr)
}

// requireValues rejects flags that are empty, as an unset shell variable in quotes leaves them.
func requireValues(fs *pflag.FlagSet, names ...string) error {
	for _, name := range names {
		if fs.Changed(name) && strings.TrimSpace(fs.Lookup(name).Value.String()) == "" {
			return usagef("--%s is empty; is a shell variable unset?", name)
		}
	}
	return rejectFlagAsValue(fs, names...)
}

// rejectFlagAsValue rejects flags whose value is another flag. An unset shell variable without
// quotes makes a flag consume the next one, even --dry-run.
func rejectFlagAsValue(fs *pflag.FlagSet, names ...string) error {
	for _, name := range names {
		if !fs.Changed(name) {
			continue
		}
		value := fs.Lookup(name).Value.String()
		if next, ok := strings.CutPrefix(value, "--"); ok && fs.Lookup(strings.Split(next, "=")[0]) != nil {
			return usagef("--%s is followed by %s instead of a value; is a shell variable unset?", name, value)
		}
	}
	return nil
}

// timeFlag parses a time, or a duration before now. It returns the zero time for empty text.
func timeFlag(name, text string, now time.Time) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	if t, _ := typed.Time(text); !t.IsZero() {
		return t, nil
	}
	if d, err := typed.Duration(text); err == nil && d > 0 {
		return now.Add(-d), nil
	}
	return time.Time{}, usagef("--%s is %q, must be a time such as 2026-03-01T14:30:00Z, or a duration such as 2h", name, text)
}

// versionFlag implements --if-version, which makes a single verdict conditional.
type versionFlag struct {
	fs      *pflag.FlagSet
	version string
}

func (v *versionFlag) define(fs *pflag.FlagSet) {
	v.fs = fs
	fs.StringVar(&v.version, "if-version", "", "exit with 4 unless the `version` is still the one that you saw")
}

func (v *versionFlag) check() error { return requireValues(v.fs, "if-version") }

// apply makes the verdicts of x conditional, if the flag was given.
func (v *versionFlag) apply(x client.Inbox) client.Inbox {
	if v.version == "" {
		return x
	}
	return x.IfVersion(strings.TrimSpace(v.version))
}
