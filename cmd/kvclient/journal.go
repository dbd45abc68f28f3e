package main

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
)

// journalLabel is the label of the single command stored in a kvclient journal.
const journalLabel = "kvclient"

func (a *app) journalFlags(fs *pflag.FlagSet) {
	fs.StringVar(&a.journal, "journal", "", "journal `file` for this write; a rerun, even after a crash, returns the original result")
	fs.DurationVar(&a.journalTTL, "journal-ttl", 24*time.Hour, "how long the cluster retains the result of an interrupted run, "+
		"in cluster time; at most the setting client_ttl_max_ms")
}

// fenced makes writes conditional on the lock given by --fence, if that flag is set.
func (a *app) fenced(c client.Commands) client.Commands {
	if a.fence == "" {
		return c
	}
	return c.Fenced(a.fence)
}

// write calls f with the write API. With --journal, the write takes effect only once, however often
// kvclient is rerun.
func (a *app) write(ctx context.Context, f func(context.Context, client.Commands) error) error {
	if a.journal == "" {
		return a.withClient(ctx, func(ctx context.Context, c *client.Client) error { return f(ctx, a.fenced(c.Commands)) })
	}
	err := a.withClient(ctx, func(ctx context.Context, c *client.Client) error { return f(ctx, a.fenced(c.Labeled(journalLabel))) },
		client.WithJournal(a.journal), client.WithTTL(a.journalTTL))
	if failed, ok := errors.AsType[*client.Error](err); ok && failed.Meta.Replayed {
		a.hint("this is the result of the first run, replayed from %s; use a new journal file to try again", a.journal)
	}
	switch {
	case errors.Is(err, client.ErrLabelUsed):
		return usagef("--journal: %s belongs to another command, which may have been applied; "+
			"use a new file for each write", a.journal)
	case errors.Is(err, client.ErrJournalLocked):
		return &client.Error{Code: "JOURNAL_LOCKED", Outcome: client.Unknown, Message: "another process is using this journal; rerun the command later to get its result", Cause: err}
	}
	return err
}
