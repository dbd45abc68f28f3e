package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
)

var holderCommand = &command{
	name: "holder", args: "NAME", summary: "Show the holder of a lock, or the leader of an election.",
	details: `Prints the fencing token, the key and the value, separated by tabs. Exits with 3 if there is no holder.
Deleting the key forces a release.`,
	examples: "kvclient holder deploy\nkvclient holder scheduler --follow -o json\n", minArgs: 1, maxArgs: 1,
	prepare: func(fs *pflag.FlagSet) runner {
		follow := fs.Bool("follow", false, "also print each later holder, and \"none\" while there is none; --timeout limits only the start")
		return func(ctx context.Context, a *app, args []string) error {
			switch {
			case args[0] == "":
				return usagef("NAME is empty")
			case *follow:
				return a.followHolder(ctx, args[0])
			}
			return a.withReadClient(ctx, func(ctx context.Context, c *client.Client) error {
				holder, err := c.Election(args[0]).Leader(ctx)
				if err != nil {
					return err
				}
				return a.printHolder(holder)
			})
		}
	},
}

func (a *app) followHolder(ctx context.Context, name string) error {
	err := a.withReadClient(ctx, func(ctx context.Context, c *client.Client) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		go a.cancelOnClosedPipe(ctx, cancel)
		for holder, err := range c.Election(name).Watch(ctx) {
			if err != nil {
				return err
			}
			// The watchdog is never resumed, because --timeout applies only until the watch has
			// started.
			a.watchdog.Pause()
			if err := a.printHolder(holder); err != nil || a.outputErr() != nil {
				return err
			}
		}
		return nil
	})
	switch {
	case a.outputErr() != nil:
		return a.outputErr()
	case ctx.Err() != nil && errors.Is(err, context.Canceled):
		return &exitError{error: err, code: exitInterrupted, silent: true}
	}
	return err
}

func (a *app) printHolder(holder client.Leader) error {
	text, object := "none\n", fields{"held": false}
	if holder.Token != 0 {
		text = fmt.Sprintf("%d\t%s\t%s\n", holder.Token, quoted(holder.Key), quoted(string(holder.Value)))
		object = fields{"held": true, "token": holder.Token}
		object.bytes("key", []byte(holder.Key))
		object.bytes("value", holder.Value)
	}
	if a.output == "json" {
		return a.json(object)
	}
	a.print(text)
	return nil
}
