package main

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
)

// journalLabel is the label of the one command that a journal of kvclient is for.
const journalLabel = "kvclient"

func (a *app) journalFlags(fs *pflag.FlagSet) {
	fs.StringVar(&a.journal, "journal", "", "file that binds this command: run again with it, after a crash too, the command gives its first answer")
	fs.DurationVar(&a.journalTTL, "journal-ttl", 24*time.Hour, "cluster time for which the answer of a command that was killed can be had")
}

// write runs f with the commands that change data. With --journal they are one call, however often kvclient is run.
func (a *app) write(ctx context.Context, f func(context.Context, client.Commands) error) error {
	if a.journal == "" {
		return a.with(ctx, func(ctx context.Context, c *client.Client) error { return f(ctx, c.Commands) })
	}
	err := a.with(ctx, func(ctx context.Context, c *client.Client) error { return f(ctx, c.Labeled(journalLabel)) },
		client.WithJournal(a.journal), client.WithTTL(a.journalTTL))
	if failed, ok := errors.AsType[*client.Error](err); ok && failed.Meta.Replayed {
		a.hint("%s has this answer from the first run; a new attempt needs a file of its own", a.journal)
	}
	switch {
	case errors.Is(err, client.ErrLabelUsed):
		return usagef("--journal: %s belongs to another command; this one needs a file of its own", a.journal)
	case errors.Is(err, client.ErrJournalLocked):
		return &client.Error{Code: "JOURNAL_LOCKED", Outcome: client.Unknown, Message: "the command is being run by another process: run it again for its answer", Cause: err}
	}
	return err
}
