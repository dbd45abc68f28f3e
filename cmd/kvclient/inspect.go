package main

import (
	"cmp"
	"context"
	"iter"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const inspectPermissions = "Requires the monitor permission, and omits the keys and locks that the user may not read."

var locksCommand = &command{
	name: "locks", args: "[PREFIX]", maxArgs: 1, summary: "List the locks, with their holders and waiters.",
	details: "Each holder is followed by its waiters, in arrival order. A long listing is not a snapshot.\n" +
		"'kvclient list NAME# --values' shows their values.\n" +
		inspectPermissions,
	examples: "kvclient locks\nkvclient locks jobs/ -o json\n",
	prepare: func(fs *pflag.FlagSet) runner {
		limit := fs.Uint64("limit", 0, "maximum number of holders and waiters to list; 0 for all")
		return func(ctx context.Context, a *app, args []string) error {
			return a.withReadClient(ctx, func(ctx context.Context, c *client.Client) error {
				return a.showLocks(a.listLocks(ctx, c, cmp.Or(args...), *limit))
			})
		}
	},
}

type lockEntry = *kvoncev1.LockEntry

// listLocks iterates over the holders and waiters, up to the limit unless that is 0.
func (a *app) listLocks(ctx context.Context, c *client.Client, prefix string, limit uint64) iter.Seq2[lockEntry, error] {
	return func(yield func(lockEntry, error) bool) {
		var count uint64
		for e, err := range c.ListLocks(ctx, prefix) {
			a.watchdog.Renew()
			if count++; !yield(e, err) || count == limit {
				return
			}
		}
		if count == 0 {
			a.hint("no locks were found; any that you may not read are omitted")
			a.hintIfPattern(prefix)
		}
	}
}

func (a *app) showLocks(all iter.Seq2[lockEntry, error]) error {
	if a.output == "json" {
		return printJSON(a, envelope{name: "locks"}, all, func(e *lockEntry) fields { return fields(kvjson.LockEntry(*e)) })
	}
	return printTable(a, lockHeading+" CLIENT NAME", all, func(x *lockEntry) []string {
		e := *x
		if e.GetClientId() == 0 {
			return append(lockRow(e), "-", "-")
		}
		return append(lockRow(e), number(e.GetClientId()), cmp.Or(quoted(e.GetClientName()), "-"))
	})
}

const lockHeading = "LOCK ROLE TOKEN"

func lockRow(e lockEntry) []string {
	role := "waiter"
	if e.GetHeld() {
		role = "holder"
	}
	return []string{quoted(string(e.GetName())), role, number(e.GetToken())}
}

var clientsShowCommand = &command{
	name: "clients show", args: "ID", minArgs: 1, maxArgs: 1,
	summary: "Show a client's stored responses, locks and ephemeral keys.",
	details: "For a client that is no longer registered, it shows the outcome of each sequence number: applied,\n" +
		"not applied or unknown. It never shows the contents of a response. The libraries hold locks under a\n" +
		"separate client ID, which 'kvclient locks' shows.\n" + inspectPermissions,
	examples: "kvclient clients show 17\n",
	prepare:  func(*pflag.FlagSet) runner { return showClient },
}

func showClient(ctx context.Context, a *app, args []string) error {
	id, err := parseClientID(args[0])
	if err != nil {
		return err
	}
	return a.withReadClient(ctx, func(ctx context.Context, c *client.Client) error {
		v, err := c.InspectClient(ctx, id)
		if err != nil {
			return err
		}
		if a.output == "json" {
			return a.json(kvjson.ClientView(v))
		}
		if v.GetState() == kvoncev1.ClientView_REGISTERED && len(v.GetLocks()) == 0 {
			a.hint("keys and locks that you may not read are omitted, and libraries hold locks under a separate client ID")
		}
		a.printClientSummary(v)
		return cmp.Or(
			printSection(a, "SEQUENCE OUTCOME BYTES TERM", v.GetResponses(), responseRow),
			printSection(a, "SEQUENCE OUTCOME", v.GetVerdicts(), verdictRow),
			printSection(a, lockHeading, v.GetLocks(), lockRow),
			printSection(a, "EPHEMERAL-KEY", v.GetEphemeralKeys(), func(k []byte) []string { return []string{quoted(string(k))} }),
		)
	})
}

func parseClientID(arg string) (uint64, error) {
	id, err := strconv.ParseUint(arg, 10, 64)
	if err != nil {
		return 0, usagef("%q is not a client ID; see 'kvclient clients'", arg)
	}
	return id, nil
}

var clientStates = map[kvoncev1.ClientView_State]string{
	kvoncev1.ClientView_UNKNOWN:    "has no record: it closed cleanly, its tombstone was removed, or it never existed",
	kvoncev1.ClientView_REGISTERED: "is registered",
	kvoncev1.ClientView_EXPIRED:    "has expired",
	kvoncev1.ClientView_CLOSED:     "has closed",
	kvoncev1.ClientView_RESTORED:   "belonged to the cluster from which this one was restored",
}

const outcomeCaveats = `Applied means that the cluster executed the request; a comparison or a message in it may still have failed.
A request that was not applied may have been sent again as a new request, possibly under a new client ID,
so check the data before you repeat it.
`

func (a *app) printClientSummary(v *kvoncev1.ClientView) {
	c := v.GetInfo()
	a.printf("Client %d %s.\n", c.GetId(), clientStates[v.GetState()])
	if c.GetFirstOutstanding() != 0 {
		a.printf("First outstanding: %d\n", c.GetFirstOutstanding())
	}
	if v.GetState() == kvoncev1.ClientView_REGISTERED {
		a.printf("Name:              %s\n", cmp.Or(quoted(c.GetName()), "-"))
		a.printf("User:              %s\n", cmp.Or(quoted(c.GetUser()), "-"))
		a.printf("Idle:              %s (TTL %s)\n", ms(c.GetIdleMs()), ms(c.GetTtlMs()))
		a.printf("Stored responses:  %d (the outcome of any other request is unknown)\n", len(v.GetResponses()))
	}
	if len(v.GetResponses()) > 0 || (len(v.GetVerdicts()) > 0 && v.GetState() != kvoncev1.ClientView_UNKNOWN) {
		a.print(outcomeCaveats)
	}
}

// printSection prints a blank line and a table, unless the list is empty.
func printSection[T any](a *app, heading string, list []T, row func(T) []string) error {
	if len(list) == 0 {
		return nil
	}
	rows := make([][]string, len(list))
	for i, x := range list {
		rows[i] = row(x)
	}
	a.print("\n")
	return a.table(heading, rows)
}

func responseRow(r *kvoncev1.StoredResponse) []string {
	return []string{number(r.GetSequence()), outcomeText(r.GetOutcome()), number(r.GetBytes()), number(r.GetTerm())}
}

func verdictRow(v *kvoncev1.VerdictRange) []string {
	sequences := number(v.GetFirst())
	if v.GetLast() == 0 {
		sequences += " and later"
	} else if v.GetLast() > v.GetFirst() {
		sequences += " to " + number(v.GetLast())
	}
	return []string{sequences, outcomeText(v.GetOutcome())}
}

func outcomeText(o kvoncev1.Outcome) string {
	return strings.ReplaceAll(strings.ToLower(o.String()), "_", " ")
}
