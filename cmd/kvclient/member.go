package main

import (
	"cmp"
	"context"
	"slices"
	"strconv"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/sys/typed"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var memberCommand = &command{
	name: "member", args: "list | add ID=HOST:PORT | update ID=HOST:PORT | promote ID | remove ID | transfer-leader",
	summary: "List or change the cluster members, or transfer leadership.",
	details: "'add' adds a non-voter, 'promote' makes it a voter, and 'update' changes its address.\n" +
		"HOST:PORT is the node's Raft address. In 'list', RAFT is empty if another node took the address.",
	examples: "kvclient member list\nkvclient member add n4=10.0.0.4:4201\nkvclient member update n2=10.0.0.12:4201\nkvclient member promote n4\nkvclient member remove n3\nkvclient member transfer-leader --to n2\n",
	minArgs:  1, maxArgs: 2, words: memberWords,
	prepare: func(fs *pflag.FlagSet) runner {
		to := fs.String("to", "", "`ID` of the new leader, for transfer-leader; defaults to the most up-to-date voter")
		return func(ctx context.Context, a *app, args []string) error { return a.member(ctx, args, *to) }
	},
}

func (a *app) member(ctx context.Context, args []string, to string) error {
	switch command, n := args[0], len(args); {
	case !slices.Contains(memberWords, command):
		return unknownCommand("member", command, memberWords)
	case command == "list" && n == 1:
		return a.memberList(ctx)
	case command == "transfer-leader" && n == 1:
		return a.transferLeader(ctx, to)
	case (command == "add" || command == "update") && n == 2:
		id, text, ok := typed.Pair(args[1])
		address, err := typed.Address(text)
		if !ok || err != nil {
			return usagef("%q must be ID=HOST:PORT, a node ID and its Raft address", args[1])
		}
		change := (*client.Client).AddMember
		if command == "update" {
			change = (*client.Client).UpdateMember
		}
		return a.memberChange(ctx, func(ctx context.Context, c *client.Client) error { return change(c, ctx, id, address) })
	case command == "promote" && n == 2:
		return a.memberChange(ctx, func(ctx context.Context, c *client.Client) error { return c.PromoteMember(ctx, args[1]) })
	case command == "remove" && n == 2:
		return a.memberChange(ctx, func(ctx context.Context, c *client.Client) error { return c.RemoveMember(ctx, args[1]) })
	}
	return usagef("member takes one of: %s", memberUsage)
}

var memberWords = []string{"list", "add", "update", "promote", "remove", "transfer-leader"}

const memberUsage = "list, add ID=HOST:PORT, update ID=HOST:PORT, promote ID, remove ID, transfer-leader"

func (a *app) memberChange(ctx context.Context, change func(context.Context, *client.Client) error) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		if err := change(ctx, c); err != nil {
			return err
		}
		if a.output == "json" {
			return a.json(fields{"done": true})
		}
		a.print("OK\n")
		return nil
	})
}

func (a *app) memberList(ctx context.Context) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		all, err := collectStatus(ctx, c, a.endpoints)
		if err != nil {
			return err
		}
		members := membersOf(all)
		if members == nil {
			return failure("member list", client.CodeUnavailable, client.NotApplied, "no node is reachable; check --endpoints")
		}
		list, rows := []fields{}, [][]string{}
		for _, m := range members {
			list = append(list, fields(kvjson.Member(m)))
			rows = append(rows, []string{m.GetId(), strconv.FormatBool(m.GetVoter()), m.GetRaftAddress(), m.GetClientAddress(), m.GetHttpAddress(), m.GetVersion()})
		}
		return a.printList("members", list, "ID VOTER RAFT CLIENT HTTP VERSION", rows)
	})
}

// membersOf returns the member list of the node with the highest applied index.
func membersOf(all []nodeStatus) (members []*kvoncev1.Member) {
	var newest uint64
	for _, s := range all {
		if list := s.response.GetMembers(); len(list) > 0 && s.response.GetAppliedIndex() >= newest {
			members, newest = list, s.response.GetAppliedIndex()
		}
	}
	return members
}

func (a *app) transferLeader(ctx context.Context, to string) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		l, err := c.TransferLeader(ctx, to)
		if err != nil {
			return err
		}
		if a.output == "json" {
			return a.json(fields{"leader": l.GetNodeId()})
		}
		a.printf("%s\n", cmp.Or(l.GetNodeId(), "OK"))
		return nil
	})
}
