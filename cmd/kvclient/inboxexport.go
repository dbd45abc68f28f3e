package main

import (
	"context"
	"errors"
	"io"
	"os"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/internal/sys/durable"
)

var inboxExportCommand = &command{
	name: "inbox export", args: "CONSUMER", minArgs: 1, maxArgs: 1,
	summary:  "Write a consumer's messages, entities, dead letters and stops as JSON Lines.",
	details:  "Stop the consumer's workers first. The command exits with 4 if a message is leased or changes meanwhile.",
	examples: "kvclient inbox export debits --file debits.jsonl\nkvclient inbox export debits | gzip > debits.jsonl.gz\n",
	prepare: func(fs *pflag.FlagSet) runner {
		var o inboxfile.ExportOptions
		fs.BoolVar(&o.Live, "live", false, "export while workers run; an import accepts such a file only for a dry run")
		name := fs.String("file", "-", "file to write, which appears once it is complete; - for standard output")
		idleTimeout := idleTimeoutFlag(fs)
		return func(ctx context.Context, a *app, args []string) error {
			if err := rejectFlagAsValue(fs, "file"); err != nil {
				return err
			}
			o.OnProgress = a.transferProgress(idleTimeout(a.timeout))
			var count uint64
			err := a.writeTo(*name, func(w io.Writer) error {
				return a.withInbox(ctx, args, func(ctx context.Context, x client.Inbox) (err error) {
					count, err = x.Export(ctx, args[0], untimedWriter{w, a}, o)
					return err
				})
			})
			if err == nil {
				a.hint("exported all %d items", count)
			}
			return err
		}
	},
}

// writeTo calls write with standard output, or with a file that is kept only if write succeeds.
func (a *app) writeTo(name string, write func(io.Writer) error) error {
	if name == "-" {
		return write(a.stdout)
	}
	if info, err := os.Stat(name); name == "" || (err == nil && !info.Mode().IsRegular()) {
		return usagef("%q is not a regular file; use - to write to standard output", name)
	}
	file, err := durable.Create(name)
	if err != nil {
		return err
	}
	if err := write(file); err != nil {
		return errors.Join(err, file.Discard())
	}
	return file.Commit()
}

// untimedWriter keeps a slow reader from using up --timeout.
type untimedWriter struct {
	io.Writer
	app *app
}

// Write implements io.Writer.
func (w untimedWriter) Write(b []byte) (int, error) {
	defer w.app.watchdog.Pause()()
	return w.Writer.Write(b)
}
