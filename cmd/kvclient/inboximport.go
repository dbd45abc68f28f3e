package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"strconv"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/internal/sys/progress"
)

var inboxImportCommand = &command{
	name: "inbox import", args: "CONSUMER FILE", minArgs: 2, maxArgs: 2,
	summary: "Mark keys as done, or load an export. Use - for standard input.",
	details: `FILE has one key per line, is CSV with --column, or comes from 'kvclient inbox export'. The whole
file and the quotas are checked first. Existing messages never change, so repeat an interrupted import.
A key that is unfinished, stopped, dead or in conflict is listed with its line, and the command exits
with 4 after importing all others. -o json prints one object for each such key, and then the totals
and the warnings.`,
	examples: "kvclient inbox import debits keys.txt --dry-run\nkvclient inbox import debits processed.csv --column message_id\n" +
		"kvclient inbox export debits | kvclient inbox import billing -\n",
	prepare: func(fs *pflag.FlagSet) runner {
		var o inboxfile.ImportOptions
		fs.StringVar(&o.Column, "column", "", "read CSV, and take the keys from the column with this name")
		fs.BoolVar(&o.Raw, "raw", false, "take each line or cell as a key, even if it looks like another tool's formatting")
		fs.StringVar(&o.TrimPrefix, "trim-prefix", "", "remove this prefix, which every key must have")
		fs.BoolVar(&o.DryRun, "dry-run", false, "check the file and the quotas, and report what would be imported")
		result := fs.String("result", "", "result to return for duplicates of the listed keys (default null)")
		idleTimeout := idleTimeoutFlag(fs)
		return func(ctx context.Context, a *app, args []string) error {
			if err := rejectFlagAsValue(fs, "column", "trim-prefix", "result"); err != nil {
				return err
			}
			o.Result = []byte(*result)
			o.OnProgress = a.transferProgress(idleTimeout(a.timeout))
			return a.importFile(ctx, args[0], args[1], o)
		}
	},
}

func (a *app) importFile(ctx context.Context, consumer, name string, o inboxfile.ImportOptions) error {
	in := a.stdin
	if name != "-" {
		f, err := os.Open(name)
		if err != nil {
			return &usageError{err}
		}
		defer f.Close()
		in = f
	}
	if isTerminal(in) {
		return usagef("the input is a terminal; supply it through a pipe or a file")
	}
	o.OnRejected = a.printRejection
	warnings := []string{}
	o.OnWarning = func(warning string) {
		warnings = append(warnings, warning)
		a.hint("%s", warning)
	}
	if len(o.Result) > 0 && !json.Valid(o.Result) {
		o.OnWarning("--result is not JSON, so the SDKs' SQL inboxes cannot decode it")
	}
	return a.withInbox(ctx, []string{consumer}, func(ctx context.Context, x client.Inbox) error {
		_, lookup := x.Consumer(ctx, consumer)
		if lookup != nil && ctx.Err() != nil { // Only this error shows why the cluster did not respond.
			return lookup
		}
		report, err := x.Import(ctx, consumer, a.patientInput(in), o)
		if err != nil && !errors.Is(err, client.ErrConflict) {
			return err
		}
		if errors.Is(lookup, client.ErrNotFound) {
			o.OnWarning("the consumer " + quoted(consumer) +
				" is new, and gets the default retention; the workers must use exactly this name")
		}
		a.printImportReport(report, o.DryRun, warnings)
		return err
	})
}

// patientInput lets a pipe be as slow as its producer, but does not wait for it after a signal.
func (a *app) patientInput(in io.Reader) io.Reader {
	if f, ok := in.(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
			return in
		}
	}
	reader, writer := io.Pipe()
	w := a.watchdog
	resume := w.Pause()
	slow := time.AfterFunc(30*time.Second, func() { a.hint("the import starts when its input ends") })
	context.AfterFunc(w, func() { writer.CloseWithError(context.Cause(w)) })
	go func() {
		_, err := io.Copy(writer, in)
		slow.Stop()
		resume()
		writer.CloseWithError(err)
	}()
	return reader
}

// transferProgress returns a callback that prints progress, and keeps it from timing out.
func (a *app) transferProgress(idleTimeout time.Duration) func(inboxfile.Progress) {
	var p inboxfile.Progress
	counter := progress.NewCounter(func(uint64) {
		switch {
		case p.Phase == inboxfile.Reading:
			a.hint("read %d bytes", p.Done)
		case p.Total > 0:
			a.hint("%s: %d of %d items", p.Phase, p.Done, p.Total)
		default:
			a.hint("%s: %d items", p.Phase, p.Done)
		}
	})
	return func(now inboxfile.Progress) {
		if p = now; p.Phase != inboxfile.Reading {
			a.watchdog.RenewFor(idleTimeout)
		}
		counter.Add(0)
	}
}

func (a *app) printRejection(r inboxfile.Rejection) {
	if a.output != "json" {
		line := emptyPlaceholder
		if r.Line > 0 {
			line = "line " + strconv.Itoa(r.Line)
		}
		a.printf("%s\t%s\t%s\n", quoted(r.Key), r.Reason, line)
		return
	}
	f := fields{"line": r.Line, "reason": r.Reason, "detail": r.Detail}
	f.bytes("key", []byte(r.Key))
	_ = a.json(f) // Marshaling strings and numbers cannot fail.
}

func (a *app) printImportReport(r inboxfile.Report, dryRun bool, warnings []string) {
	switch {
	case a.output == "json":
		_ = a.json(fields{"imported": r.Imported, "found": r.Found, "rejected": r.Rejected, "dry_run": dryRun,
			"warnings": warnings})
	case dryRun:
		a.printf("%d to import, %d found, %d rejected\n", r.Imported, r.Found, r.Rejected)
	default:
		a.printf("%d imported, %d found, %d rejected\n", r.Imported, r.Found, r.Rejected)
	}
}
