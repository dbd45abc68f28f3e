package main

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/sys/typed"
)

const (
	defaultRetentionSetting = "inbox_retention_ms"
	httpRetentionSetting    = "http_key_retention_ms"
	yesToCutUsage           = "shorten a retention without asking for confirmation on a terminal"
)

// retentionChange is a change that is about to be requested.
type retentionChange struct {
	subject string
	// from is 0 if there is no earlier value. to is 0 for a default that the caller may not read.
	from, to time.Duration
	// loss says what a shorter period forgets. It is empty if there is nothing to forget.
	loss string
}

func (c retentionChange) forgets() bool { return c.to < c.from && c.loss != "" }

func (c retentionChange) String() string {
	text := "setting " + c.subject
	if c.from > 0 {
		text = fmt.Sprintf("changing %s from %s", c.subject, typed.InWords(c.from))
	}
	if c.to > 0 {
		text += " to " + typed.InWords(c.to)
	} else {
		text += " to the cluster's default, which may be shorter"
	}
	if c.forgets() {
		text += "; " + c.loss
	}
	return text
}

// consumerChanges compares a consumer's periods with the requested ones, in which 0 is the default.
func consumerChanges(name string, current client.ConsumerSettings, next client.Spans) (list []retentionChange) {
	add := func(period string, from, to time.Duration, loss string) {
		change := retentionChange{fmt.Sprintf("the %s of %s", period, quoted(name)), from, cmp.Or(to, next.Retention), loss}
		if len(list) == 0 || change.from != list[0].from || change.to != list[0].to {
			list = append(list, change)
		}
	}
	keys, results := "older message keys are forgotten permanently, so their duplicates take effect again",
		"older results are deleted"
	if current.Counts.Records == 0 {
		keys, results = "", ""
	}
	add("retention", current.Retention, next.Retention, keys)
	add("result retention", current.ResultRetention, next.ResultRetention, results)
	add("entity retention", current.EntityRetention, next.EntityRetention,
		"idle entities are forgotten permanently, so their outdated messages are accepted")
	return list
}

// settingChanges returns the retentions among the requested settings.
func settingChanges(ctx context.Context, c *client.Client, requested map[string]uint64) (list []retentionChange) {
	add := func(name, loss string) {
		if to := time.Duration(requested[name]) * time.Millisecond; to > 0 {
			list = append(list, retentionChange{name, durationSetting(ctx, c, name), to, loss})
		}
	}
	add(defaultRetentionSetting, "") // A reduction does not affect existing consumers.
	add(httpRetentionSetting, "older idempotency keys are forgotten permanently, so their retries take effect again")
	return list
}

// durationSetting returns 0 if it cannot read the setting. A description must not need permissions
// that the change itself does not.
func durationSetting(ctx context.Context, c *client.Client, name string) time.Duration {
	all, _ := c.Settings(ctx)
	for _, s := range all {
		if s.GetName() == name {
			return time.Duration(s.GetValue()) * time.Millisecond
		}
	}
	return 0
}

// announce describes the changes. If they forget anything, a user at a terminal must confirm them.
func (a *app) announce(ctx context.Context, changes []retentionChange, confirmed bool) error {
	forgets := false
	for _, c := range changes {
		if c.from != c.to {
			a.hint("%s", c)
			forgets = forgets || c.forgets()
		}
	}
	interactive := a.output != "json" && isTerminal(a.stdin) && isTerminal(a.stdout.Writer) && isTerminal(a.stderr)
	if forgets && interactive && !confirmed && !a.confirm(ctx) {
		return usagef("nothing was changed; answer y, or pass --yes")
	}
	return nil
}

func (a *app) confirm(ctx context.Context) bool {
	defer a.watchdog.Pause()()
	_, _ = fmt.Fprint(a.stderr, "Continue? [y/N] ") // a write error cannot be reported
	answer := make(chan string, 1)
	go func() { // A signal does not interrupt the read.
		line, _ := bufio.NewReader(a.stdin).ReadString('\n')
		answer <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case text := <-answer:
		return text == "y" || text == "yes"
	case <-ctx.Done():
		return false
	}
}
