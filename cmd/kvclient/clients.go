package main

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"regexp"
	"slices"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var clientsCommand = &command{
	name: "clients", summary: "List the registered clients, show one, or expire some.",
	details:  "-o table adds the USER column. It is - for a client that registered without authentication.",
	examples: "kvclient clients -o table\nkvclient clients --user batch\n",
	words:    []string{"show", "expire"}, commands: []*command{clientsShowCommand, clientsExpireCommand},
	prepare: func(fs *pflag.FlagSet) runner {
		limit, filter := fs.Uint64("limit", 0, "maximum number of clients to list; 0 for all"), clientFilterFlags(fs)
		return func(ctx context.Context, a *app, _ []string) error {
			return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
				return a.showClients(ifEmpty(a.listClients(ctx, c, filter, *limit), func() {
					if *filter != (clientFilter{}) {
						a.hint(noClientMatches)
					}
				}))
			})
		}
	},
}

var clientsExpireCommand = &command{
	name: "clients expire", args: "[ID ...]", maxArgs: -1,
	summary: "Expire clients now, which force-releases their locks.",
	details: "This deletes their ephemeral keys. Another client can acquire a lock before its holder notices.\n" +
		"A client that is still running registers again, so stop it or delete its user first.\n" +
		"The command works while the client registry is full, and is safe to repeat.",
	examples: "kvclient clients expire 17 18\nkvclient clients expire --user batch\n",
	prepare: func(fs *pflag.FlagSet) runner {
		filter := clientFilterFlags(fs)
		return func(ctx context.Context, a *app, args []string) error { return a.expireClients(ctx, filter, args) }
	},
}

const noClientMatches = "no registered client matches; see 'kvclient clients -o table'"

// clientFilter selects clients by user and name. An empty field matches every client.
type clientFilter struct{ user, name string }

func clientFilterFlags(fs *pflag.FlagSet) *clientFilter {
	f := &clientFilter{}
	fs.StringVar(&f.user, "user", "", "only the clients of this user")
	fs.StringVar(&f.name, "name", "", "only the clients with this name")
	return f
}

// defaultLockName matches the lock client of a client that was given no name. Scripts select
// such clients by the name "locks".
var defaultLockName = regexp.MustCompile(`^[\w.-]+@[\w.-]+:\d+\(locks\)$`)

// processInName matches the result of holderName. Scripts select such clients without the process.
var processInName = regexp.MustCompile(`^(kvclient [^@]+)@.*\[\d+\]`)

// holderName returns the client name for a command that holds a lock or an ephemeral key.
func holderName(command string) string { return "kvclient " + command + "@" + processName() }

func (f *clientFilter) matches(c *kvoncev1.ClientInfo) bool {
	named := f.name == c.GetName() || f.name == processInName.ReplaceAllString(c.GetName(), "$1") ||
		(f.name == "locks" && defaultLockName.MatchString(c.GetName()))
	return (f.user == "" || f.user == c.GetUser()) && (f.name == "" || named)
}

type clientInfo = *kvoncev1.ClientInfo

// listClients iterates over the matching clients, up to the limit unless that is 0.
func (a *app) listClients(ctx context.Context, c *client.Client, f *clientFilter, limit uint64) iter.Seq2[clientInfo, error] {
	return func(yield func(clientInfo, error) bool) {
		var after, count uint64
		for more := true; more; {
			page, err := c.ListClients(ctx, after, 0)
			if err != nil {
				yield(nil, err)
				return
			}
			a.watchdog.Renew()
			for _, x := range page.GetClients() {
				if after = x.GetId(); !f.matches(x) {
					continue
				}
				if count++; !yield(x, nil) || count == limit {
					return
				}
			}
			more = page.GetMore() && len(page.GetClients()) > 0
		}
	}
}

// showClients prints the clients. Scripts parse the plain output, so it has no USER column.
func (a *app) showClients(all iter.Seq2[clientInfo, error]) error {
	heading := "ID NAME TTL IDLE FIRST-OUTSTANDING ANSWERS BYTES"
	switch a.output {
	case "json":
		return printJSON(a, envelope{name: "clients"}, all, func(x *clientInfo) fields { return fields(kvjson.Client(*x)) })
	case "table":
		heading += " USER"
	}
	return printTable(a, heading, all, func(x *clientInfo) []string { return clientRow(*x) })
}

func clientRow(x clientInfo) []string {
	return []string{number(x.GetId()), cmp.Or(quoted(x.GetName()), "-"), ms(x.GetTtlMs()), ms(x.GetIdleMs()),
		number(x.GetFirstOutstanding()), number(x.GetAnswers()), number(x.GetAnswerBytes()), cmp.Or(quoted(x.GetUser()), "-")}
}

// expireClients expires the clients with the given IDs, or those that match the filter. It requires
// one of the two, so that an unset shell variable cannot select every client.
func (a *app) expireClients(ctx context.Context, f *clientFilter, args []string) error {
	if (len(args) == 0) == (*f == clientFilter{}) {
		return usagef("specify either client IDs, or --user or --name")
	}
	var ids []uint64
	for _, arg := range args {
		id, err := parseClientID(arg)
		if err != nil {
			return err
		}
		ids = append(ids, id)
	}
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		if len(args) == 0 {
			for x, err := range a.listClients(ctx, c, f, 0) {
				if err != nil {
					return err
				}
				ids = append(ids, x.GetId())
			}
		}
		r, err := a.expireInBatches(ctx, c, ids)
		if r.Keys > 0 {
			a.hint("any locks of these clients were force-released; their holders may keep working until they notice")
		}
		if err != nil {
			return err
		}
		if r.Clients == 0 {
			a.hint(noClientMatches)
		}
		text := fmt.Sprintf("Clients expired: %d. Ephemeral keys deleted: %d.\n", r.Clients, r.Keys)
		return a.printResult(text, fields{"expired": r.Clients, "keys": r.Keys}, r.Meta)
	})
}

// expireInBatches applies --timeout to each batch, because a full registry needs many of them.
func (a *app) expireInBatches(ctx context.Context, c *client.Client, ids []uint64) (total client.ExpireClientsResult, err error) {
	for batch := range slices.Chunk(ids, fsm.MaxExpireClients) {
		r, err := c.ExpireClients(ctx, batch...)
		total.Meta, total.Clients, total.Keys = r.Meta, total.Clients+r.Clients, total.Keys+r.Keys
		if err != nil {
			return total, err
		}
		a.watchdog.Renew()
	}
	return total, nil
}
