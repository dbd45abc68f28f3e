package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
)

// journalLabel is the label of the single command stored in a kvclient journal.
const journalLabel = "kvclient"

func (a *app) journalFlags(fs *pflag.FlagSet) {
	fs.StringVar(&a.journal, "journal", "", "journal `file` for this write; a rerun, even after a crash, returns the original result")
	fs.DurationVar(&a.journalTTL, "journal-ttl", 0, "how long the cluster retains the result of an interrupted run, "+
		"in cluster time; 0 means 24h, or the setting client_ttl_max_ms if that is lower")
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
	journaled := func(ctx context.Context, c *client.Client) error {
		a.journalOpened = true
		err := f(ctx, a.fenced(c.Labeled(journalLabel)))
		if errors.Is(err, client.ErrLabelUsed) {
			return a.journalUsed(ctx, c)
		}
		return err
	}
	err := a.withClient(ctx, journaled, client.WithJournal(a.journal), client.WithTTL(a.journalTTL))
	if isReplayedRejection(err) {
		a.hint("this is the result of the first run, replayed from %s; use a new journal file to try again", a.journal)
	}
	if errors.Is(err, client.ErrJournalLocked) {
		return &client.Error{Code: "JOURNAL_LOCKED", Outcome: client.Unknown, Message: "another process is using this journal; rerun the command later to get its result", Cause: err}
	}
	return err
}

// isReplayedRejection reports whether err is an earlier run's failure, and that run had no effect.
func isReplayedRejection(err error) bool {
	failed, ok := errors.AsType[*client.Error](err)
	return ok && failed.Meta.Replayed && failed.Outcome == client.NotApplied
}

// journalUsed returns the error for a command whose journal belongs to a different one. kvclient
// cannot tell a rerun with a changed argument from a new write that reuses the file by mistake, so
// it reports neither success nor failure, and describes the first command's result.
func (a *app) journalUsed(ctx context.Context, c *client.Client) error {
	r, found, err := c.Recall(ctx, journalLabel)
	var first string
	switch outcome := client.OutcomeOf(err); {
	case !found || outcome == client.Unknown:
		first = "may have been applied"
	case outcome == client.NotApplied:
		first = fmt.Sprintf("was rejected with %s", errorCode(err))
	case err != nil:
		first = "was applied"
	case !r.Succeeded:
		first = "ran its else branch, because a comparison failed"
	default:
		first = fmt.Sprintf("was applied at revision %d", r.Revision)
	}
	return failure("", client.CodeLabelUsed, client.Unknown, "%s belongs to a different command, which %s; "+
		"rerun that command to get its result, and use a new file only for a new write", a.journal, first)
}

// allowForEarlierRun gives the outcome Unknown to a failure that occurred before an existing journal
// was opened, because an earlier run may have applied the write.
func (a *app) allowForEarlierRun(err error) error {
	if err == nil || a.journalOpened {
		return err
	}
	if failed, ok := errors.AsType[*client.Error](err); ok && failed.Outcome != client.NotApplied {
		return err
	}
	if !mayHoldAWrite(a.journal) {
		return err
	}
	message := fmt.Sprintf("an earlier run with %s may have been applied; correct this error, and rerun the command", a.journal)
	unknown := &client.Error{Code: errorCode(err), Outcome: client.Unknown, Message: message, Cause: err}
	return &exitError{error: unknown, code: exitUnknown}
}

// journalInArguments returns the value of --journal, even if an invalid flag precedes it.
func (a *app) journalInArguments() string {
	fs := cli.NewFlagSet("")
	fs.ParseErrorsAllowlist.UnknownFlagsHandling = pflag.IgnoreUnknownFlag
	path := fs.String("journal", "", "")
	_ = cli.Parse(fs, a.args) // The command has reported its own error.
	_ = a.environment().Fill(fs)
	return *path
}

// mayHoldAWrite is false for a journal that is missing, or as empty as mktemp leaves it.
func mayHoldAWrite(journal string) bool {
	file, err := os.Stat(journal)
	if err != nil {
		return !errors.Is(err, os.ErrNotExist)
	}
	return file.Size() > 0
}
