package main

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/sys/typed"
)

var settingsCommand = &command{
	name: "settings", args: "[list | set NAME=VALUE ...]", summary: "List or change the cluster settings.",
	details: "A value is a number in the setting's unit, a size (8GiB), a duration (30d), or true or false.\n" +
		"'list' prints plain numbers in the UNIT shown, with 1 for true and 0 for false.",
	examples: "kvclient settings\nkvclient settings set max_value_bytes=2MiB inbox_retention_ms=30d\n", minArgs: 0, maxArgs: -1,
	words: []string{"list", "set"},
	prepare: func(fs *pflag.FlagSet) runner {
		yes := fs.Bool("yes", false, yesToCutUsage)
		return func(ctx context.Context, a *app, args []string) error {
			switch {
			case len(args) == 0 || (len(args) == 1 && args[0] == "list"):
				return a.settings(ctx)
			case args[0] == "set" && len(args) > 1:
				return a.setSettings(ctx, args[1:], *yes)
			case args[0] != "list" && args[0] != "set":
				return unknownCommand("settings", args[0], []string{"list", "set"})
			}
			return usagef("settings takes 'list' or 'set NAME=VALUE ...'")
		}
	},
}

func (a *app) settings(ctx context.Context) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		all, err := c.Settings(ctx)
		if err != nil {
			return err
		}
		list, rows := []fields{}, [][]string{}
		for _, s := range all {
			list = append(list, fields{"name": s.GetName(), "value": s.GetValue(), "default": s.GetDefaultValue(), "min": s.GetMin(), "max": s.GetMax(),
				"unit": s.GetUnit(), "description": s.GetDescription()})
			rows = append(rows, []string{s.GetName(), number(s.GetValue()), number(s.GetDefaultValue()), number(s.GetMin()), number(s.GetMax()), s.GetUnit(), s.GetDescription()})
		}
		return a.printList("settings", list, "NAME VALUE DEFAULT MIN MAX UNIT DESCRIPTION", rows)
	})
}

// settingUnit returns the unit of a setting. If this version does not know the setting, settingUnit
// returns a suggestion for the error message instead.
func settingUnit(name string) (unit, suggestion string) {
	var names []string
	for _, s := range fsm.SettingInfos() {
		if s.Name == name {
			return s.Unit, ""
		}
		names = append(names, s.Name)
	}
	return "", cmp.Or(cli.Suggest(name, names...), "; see 'kvclient settings'")
}

// setSettings changes cluster settings. It also sends settings that this version does not know,
// provided that their value is an integer, because the cluster may run a newer version.
func (a *app) setSettings(ctx context.Context, args []string, confirmed bool) error {
	changes, hint := map[string]uint64{}, ""
	for _, arg := range args {
		name, text, ok := typed.Pair(arg)
		name = typed.Name(name)
		unit, suggestion := settingUnit(name)
		hint = cmp.Or(hint, suggestion)
		value, err := typed.Setting(unit, text)
		switch {
		case !ok:
			return usagef("%q must be NAME=VALUE", arg)
		case err != nil && unit == "":
			return usagef("unknown setting %q%s", name, suggestion)
		case err != nil:
			return usagef("%s is %q, %w", name, text, err)
		}
		if _, twice := changes[name]; twice {
			return usagef("%s is given twice", name)
		}
		changes[name] = value
	}
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		if err := a.announce(ctx, settingChanges(ctx, c, changes), confirmed); err != nil {
			return err
		}
		m, err := c.SetSettings(ctx, changes)
		if exitCode(err) == exitUsage {
			return fmt.Errorf("%w%s", err, hint)
		}
		if err != nil {
			return err
		}
		return a.printResult("OK\n", fields{}, m)
	})
}
