package main

import (
	"context"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var inboxProcessCommand = &command{
	name: "inbox process", args: "CONSUMER KEY", minArgs: 2, maxArgs: 2,
	summary: "Process a message exactly once.",
	details: "Atomically completes the message and runs the JSON transaction on standard input, if any.",
	examples: `echo '{"then":[{"increment":{"key":"paid","by":100}}]}' | kvclient inbox process debits order-9527 --body 'USD 100'` + "\n" +
		"kvclient inbox process debits order-9528 --body 'USD 50' < /dev/null\n",
	prepare: func(fs *pflag.FlagSet) runner {
		body := fs.String("body", "", "message body; a different body under the same key is dead-lettered")
		result := fs.String("result", "", "result to return for duplicates")
		return func(ctx context.Context, a *app, args []string) error {
			return a.process(ctx, args[0], client.Message{Key: args[1], Body: []byte(*body)}, *result)
		}
	},
}

func (a *app) process(ctx context.Context, consumer string, m client.Message, result string) error {
	if consumer == "" || m.Key == "" {
		return usagef("consumer names and message keys must not be empty")
	}
	var effect *kvoncev1.Txn
	if !isTerminal(a.stdin) {
		var err error
		if effect, err = a.readTxn(" (add </dev/null to run without a transaction)"); err != nil {
			return err
		}
	}
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		r, err := c.Consumer(consumer).Process(ctx, m, c.Txn().Merge(effect), client.RecordResult([]byte(result)))
		if err != nil {
			return err
		}
		plain := "OK\n"
		if r.Duplicate {
			plain = "duplicate\n"
		}
		f := fields{"duplicate": r.Duplicate, "result_gone": r.ResultGone, "ops": opResults(r.Txn.Ops)}
		f.bytes("result", r.Result)
		return a.printResult(plain, f, r.Txn.Meta)
	})
}
