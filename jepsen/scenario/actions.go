//go:build linux

package scenario

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// action is something that happens in an accidents round.
type action struct {
	name string
	// An action does not overlap with itself, nor with others that use the same resource.
	resource string
	longest  time.Duration
	// harmless means that the action must not keep any probe from succeeding. It is not undone
	// while one fails, because an operator would not suspect it.
	harmless bool
	build    func(*tenants) fault.Fault
}

// The actions that are meant to stop the quiet tenant's writes.
var (
	lowerQuota     = action{name: "quota", longest: 4 * time.Second, build: (*tenants).lowerQuota}
	pauseConsumers = action{name: "pause-consumers", longest: 4 * time.Second, build: (*tenants).pauseConsumers}
	fillAllDisks   = action{name: "filling-disks", resource: "disks", longest: 3 * time.Second,
		build: plain(fault.FillingDisk, fault.Everyone)}
	wrongClock = action{name: "clock", longest: 3 * time.Second, build: (*tenants).wrongClock}
	loseQuorum = action{name: "lose-quorum", build: plain(fault.Kill, majority)}

	excusedActions = []string{lowerQuota.name, pauseConsumers.name, fillAllDisks.name, wrongClock.name}
)

var (
	changeRetention = action{name: "retention", build: (*tenants).changeRetention}
	forceReleases   = action{name: "forced-release", build: func(t *tenants) fault.Fault { return once(t.keepers.ForceReleases) }}
)

// actions is the deck from which a round draws.
var actions = []action{
	lowerQuota, pauseConsumers, fillAllDisks, wrongClock,
	{name: "role-edit", longest: 3 * time.Second, build: (*tenants).editRole},
	{name: "token-rotation", longest: 3 * time.Second, build: (*tenants).rotateTokens},
	changeRetention, forceReleases,
	{name: "kill", resource: "processes", longest: 3 * time.Second, build: plain(fault.Kill, fault.Anyone)},
	{name: "pause", resource: "processes", longest: 3 * time.Second, build: plain(fault.Pause, fault.Anyone)},
	{name: "stalled-log", longest: 24 * time.Second, harmless: true, build: plain(fault.StalledLog, leaderOrEveryone)},
	{name: "filling-disk", resource: "disks", longest: 6 * time.Second, harmless: true, build: plain(fault.FillingDisk, fault.Anyone)},
	{name: "small-import", build: func(t *tenants) fault.Fault { return t.importMessages(6000, 16) }},
	{name: "large-import", build: func(t *tenants) fault.Fault { return t.importMessages(500, 64<<10) }},
	{name: "leaked-clients", longest: 4 * time.Second, harmless: true, build: (*tenants).leakClients},
	{name: "dead-letters", longest: 4 * time.Second, harmless: true, build: (*tenants).collectDeadLetters},
	{name: "many-writers", resource: "http", longest: 3 * time.Second, harmless: true, build: (*tenants).manyWriters},
	{name: "many-watchers", resource: "http", longest: 3 * time.Second, harmless: true, build: (*tenants).manyWatchers},
}

func (a action) group() string { return cmp.Or(a.resource, a.name) }

// fault returns a new fault that performs the action once.
func (a action) fault(t *tenants) fault.Fault {
	f := a.build(t)
	f.Name = a.name
	if f.Choose == nil {
		f.Choose = func(context.Context, *fault.Env) ([]*cluster.Node, error) { return nil, nil }
	}
	for _, step := range []*fault.Action{&f.Inject, &f.Confirm, &f.Heal} {
		if *step == nil {
			*step = do(func(context.Context) error { return nil })
		}
	}
	if a.harmless {
		f.Prolong = func(ctx context.Context) { t.awaitProbes(ctx, 0) }
	}
	return f
}

type chooser = func(context.Context, *fault.Env) ([]*cluster.Node, error)

// plain adapts a fault that needs nothing from the tenants.
func plain(f func(chooser) fault.Fault, who chooser) func(*tenants) fault.Fault {
	return func(*tenants) fault.Fault { return f(who) }
}

// do adapts a function that does not depend on the chosen nodes.
func do(f func(context.Context) error) fault.Action {
	return func(ctx context.Context, _ *fault.Env, _ []*cluster.Node) error { return f(ctx) }
}

// once returns a fault that calls try until it succeeds. Other actions can prevent that, which
// leaves the fault unconfirmed.
func once(try func(context.Context) error) fault.Fault { return fault.Fault{Confirm: do(try)} }

func leaderOrEveryone(ctx context.Context, e *fault.Env) ([]*cluster.Node, error) {
	return pick(e.Random, fault.Leader, fault.Everyone)(ctx, e)
}

func majority(_ context.Context, e *fault.Env) (nodes []*cluster.Node, _ error) {
	all := e.Members()
	for _, i := range e.Random.Perm(len(all))[:len(all)/2+1] {
		nodes = append(nodes, all[i])
	}
	return nodes, nil
}

// lowerQuota sets a quota to its minimum, which is below the current use.
func (t *tenants) lowerQuota() fault.Fault {
	var setting string
	return fault.Fault{
		Inject: func(ctx context.Context, e *fault.Env, _ []*cluster.Node) error {
			setting = pick(e.Random, "key_space_bytes", "inbox_records")
			return t.set(ctx, setting, map[string]uint64{"key_space_bytes": 1 << 20, "inbox_records": 1}[setting])
		},
		Heal: do(func(ctx context.Context) error { return t.set(ctx, setting, scaledSettings[setting]) }),
	}
}

func (t *tenants) pauseConsumers() fault.Fault {
	command := func(what string, f func(context.Context) (client.Meta, error)) fault.Action {
		return do(func(ctx context.Context) error {
			return t.administer(ctx, what, func(ctx context.Context) error { return errorOf(f(ctx)) })
		})
	}
	inbox := t.root.Inbox()
	return fault.Fault{Inject: command("pause the consumers", inbox.PauseAll), Heal: command("resume the consumers", inbox.ResumeAll)}
}

// editRole takes all permissions from the worker, as a mistyped "role set" does.
func (t *tenants) editRole() fault.Fault {
	set := func(role *kvoncev1.Role) fault.Action {
		return do(func(ctx context.Context) error { return t.changeAccess(ctx, setRole(role)) })
	}
	return fault.Fault{Inject: set(&kvoncev1.Role{Name: workerUser}), Heal: set(tenantRole(workerUser))}
}

// rotateTokens replaces the tokens of the quiet tenant and the worker. Half of the time, the worker
// gets its new token only a while after the old one was revoked.
func (t *tenants) rotateTokens() fault.Fault {
	quietToken, _ := client.NewToken()
	workerToken, _ := client.NewToken()
	return fault.Fault{
		Inject: func(ctx context.Context, e *fault.Env, _ []*cluster.Node) error {
			return errors.Join(t.rotate(ctx, quietUser, quietToken, true),
				t.rotate(ctx, workerUser, workerToken, e.Random.IntN(2) == 0))
		},
		Heal: do(func(context.Context) error { return t.saveToken(workerUser, workerToken) }),
	}
}

func (t *tenants) rotate(ctx context.Context, user, token string, save bool) error {
	old, err := os.ReadFile(t.tokenFile(user))
	if err == nil {
		err = t.changeAccess(ctx, addToken(user, token))
	}
	if err == nil && save {
		err = t.saveToken(user, token)
	}
	if err != nil {
		return err
	}
	return t.changeAccess(ctx, removeToken(string(old)))
}

// changeRetention waits for an import to finish, if none has, and shortens the retentions.
func (t *tenants) changeRetention() fault.Fault {
	return fault.Fault{Confirm: func(ctx context.Context, e *fault.Env, _ []*cluster.Node) error {
		if !t.hasImports() {
			return errors.New("no import has finished")
		}
		return t.shortenRetentions(context.WithoutCancel(ctx), e.Random)
	}}
}

func (t *tenants) hasImports() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.imports) > 0
}

// shortenRetentions makes either the results or the whole records of each finished import expire.
func (t *tenants) shortenRetentions(ctx context.Context, random *rand.Rand) (err error) {
	t.mu.Lock()
	consumers := t.imports
	t.imports = nil
	t.mu.Unlock()
	for _, name := range consumers {
		spans := client.Spans{Retention: pick(random, time.Second, time.Hour, time.Hour), ResultRetention: time.Second}
		err = errors.Join(err, t.administer(ctx, "shorten a retention", func(ctx context.Context) error {
			return errorOf(t.root.Inbox().DeclareConsumer(ctx, name, spans))
		}))
	}
	return err
}

// wrongClock sets the leader's clock, or all clocks, wrong by a year. The operator then corrects
// them and resets the clock mark.
func (t *tenants) wrongClock() fault.Fault {
	const year = 365 * 24 * time.Hour
	f, corrected := fault.Clock(leaderOrEveryone, year, year, -year), fault.Clock(nil, 0)
	f.Heal = func(ctx context.Context, e *fault.Env, nodes []*cluster.Node) error {
		if err := corrected.Inject(ctx, e, nodes); err != nil {
			return err
		}
		return t.administer(ctx, "reset the clock mark", func(ctx context.Context) error {
			if err := corrected.Confirm(ctx, e, nodes); err != nil {
				return err
			}
			return errorOf(t.root.ResetClockMark(ctx))
		})
	}
	return f
}
