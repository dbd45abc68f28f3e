package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var versionCommand = &command{
	name: "version", summary: "Print the version (also --version).",
	prepare: noFlags(func(_ context.Context, a *app, _ []string) error {
		if a.output == "json" {
			return a.json(fields{"version": cli.Version()})
		}
		a.printf("kvclient %s\n", cli.Version())
		return nil
	}),
}

var statusCommand = &command{
	name: "status", summary: "Show the status of every node.",
	details: "Exits with 5 if there is no leader, and with 9 if the cluster is available but degraded.\n" +
		"\n" +
		"COMMIT and APPLIED are Raft log indexes. LAG is how far APPLIED trails the highest APPLIED shown.\n" +
		"REPLAYED counts retries by registered clients that got a stored response.\n" +
		"DIGEST is a checksum of the state at the index after the @. LEVEL is the feature level.\n" +
		"ARCHIVE is the disk space used by finished messages. DISK-FREE is the space left for the node's data.",
	prepare: noFlags(func(ctx context.Context, a *app, _ []string) error { return a.status(ctx) }),
}

func (a *app) status(ctx context.Context) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		all, err := collectStatus(ctx, c, a.endpoints)
		if err != nil {
			return err
		}
		if err := a.showStatus(all); err != nil {
			return err
		}
		return checkHealth(all)
	})
}

// checkHealth returns an error if the cluster is unavailable or degraded. It ignores an unreachable
// endpoint that no node lists as a member, such as a removed node.
func checkHealth(all []nodeStatus) error {
	leaders, down, foreign := 0, []string{}, []string{}
	clusterID := majorityClusterID(all)
	for _, m := range membersOf(all) {
		// A member that has not run since the cluster was restored has no client address, so it
		// could not be queried.
		if m.GetClientAddress() == "" && !slices.ContainsFunc(all, func(s nodeStatus) bool { return s.id == m.GetId() }) {
			down = append(down, m.GetId())
		}
	}
	for _, s := range all {
		if id := s.response.GetIncarnation(); s.foreign || (len(id) > 0 && string(id) != clusterID) {
			foreign = append(foreign, fmt.Sprintf("%s at %s", s.id, s.endpoint))
			continue
		}
		if s.response.GetRole() == "leader" && s.response.GetReady() {
			leaders++
		}
		if s.id != "" && !s.response.GetReady() {
			down = append(down, s.id)
		}
	}
	leading := nodesWhere(all, func(s *kvoncev1.StatusResponse) bool { return s.GetRole() == "leader" })
	switch split := nodesWhere(all, splitCluster); {
	case leaders == 0 && leading != "" && len(foreign) == 0:
		return failure("status", client.CodeUnavailable, client.NotApplied, "the leader is not ready: %s", leading)
	case leaders == 0:
		return failure("status", client.CodeUnavailable, client.NotApplied, "no leader is reachable")
	case len(foreign) > 0:
		return failure("status", codeDegraded, client.NotApplied, "nodes from a different cluster: %s", strings.Join(foreign, ", "))
	case split != "":
		return failure("status", codeDegraded, client.NotApplied, "split-cluster alarm on %s", split)
	case len(down) > 0:
		return failure("status", codeDegraded, client.NotApplied, "down or not ready: %s", strings.Join(down, ", "))
	}
	return nil
}

// majorityClusterID returns the cluster ID that most nodes report. In a tie, it returns the ID
// reported by the node that comes first in the list.
func majorityClusterID(all []nodeStatus) (winner string) {
	counts := map[string]int{}
	for _, s := range all {
		if id := string(s.response.GetIncarnation()); id != "" {
			counts[id]++
		}
	}
	for _, s := range all {
		if id := string(s.response.GetIncarnation()); counts[id] > counts[winner] {
			winner = id
		}
	}
	return winner
}

func (a *app) showStatus(all []nodeStatus) error {
	var newest uint64
	for _, s := range all {
		newest = max(newest, s.response.GetAppliedIndex())
	}
	if a.output == "json" {
		list := []fields{}
		for _, s := range all {
			list = append(list, s.fields(newest))
		}
		return a.json(fields{"nodes": list})
	}
	var rows [][]string
	for _, s := range all {
		rows = append(rows, s.row(newest))
	}
	if err := a.table("NODE ENDPOINT ROLE LEADER TERM COMMIT APPLIED LAG CLIENTS REPLAYED DIGEST CLUSTER-TIME VERSION LEVEL ARCHIVE DISK-FREE", rows); err != nil {
		return err
	}
	paragraph := "\n"
	for _, s := range all {
		if s.err != nil {
			a.printf("%s%s is unreachable: %s.\n", paragraph, cmp.Or(s.id, s.endpoint), errorMessage(s.err))
			paragraph = ""
		} else if s.via != "" {
			a.printf("%s%s is not reachable from here at %s; its status came through %s.\n", paragraph, s.id, s.endpoint, s.via)
			paragraph = ""
		}
	}
	a.showContinuousBackup(all)
	a.showWarnings(all)
	if level, lagging := laggingMembers(membersOf(all)); len(lagging) > 0 {
		a.printf("\nFeature level %d requires an upgrade of %s.\n", level, strings.Join(lagging, ", "))
	}
	for _, s := range all {
		if why := s.response.GetLeaderless(); why != "" {
			a.printf("\n%s has no leader: %s.\n", s.id, why)
		}
	}
	if list := nodesWhere(all, (*kvoncev1.StatusResponse).GetPlainTextExposed); list != "" {
		a.printf("\nOther machines can reach %s without TLS, so traffic can be read and modified in transit.\n", list)
	}
	if list := nodesWhere(all, (*kvoncev1.StatusResponse).GetOpenToAll); list != "" {
		a.printf("\nOther machines can reach %s without authentication and have full access; see 'kvclient help auth'.\n", list)
	}
	return nil
}

// errorMessage returns the message of a client error, without its code and outcome.
func errorMessage(err error) string {
	if e, ok := errors.AsType[*client.Error](err); ok && e.Message != "" {
		return e.Message
	}
	return err.Error()
}

// nodesWhere returns the comma-separated IDs of the nodes for which the matches function returns
// true.
func nodesWhere(all []nodeStatus, matches func(*kvoncev1.StatusResponse) bool) string {
	var list []string
	for _, s := range all {
		if matches(s.response) {
			list = append(list, s.id)
		}
	}
	return strings.Join(list, ", ")
}

// laggingMembers returns the highest feature level that any member supports, and the IDs of the
// members that do not support it. It omits members that only hold the level, because the nodes
// report those in a warning, and members that have never reported a version.
func laggingMembers(members []*kvoncev1.Member) (level uint32, ids []string) {
	for _, m := range members {
		level = max(level, m.GetFeatureLevel())
	}
	for _, m := range members {
		sameBuild := func(o *kvoncev1.Member) bool { return o.GetFeatureLevel() == level && o.GetVersion() == m.GetVersion() }
		holds := slices.ContainsFunc(members, sameBuild)
		if m.GetFeatureLevel() < level && !holds && m.GetVersion() != "" {
			ids = append(ids, m.GetId())
		}
	}
	return level, ids
}

func (s *nodeStatus) fields(newest uint64) fields {
	if s.err != nil {
		return fields{"node": s.id, "endpoint": s.endpoint, "role": "down", "error": s.err.Error()}
	}
	f := fields(kvjson.Status(s.response))
	f["endpoint"], f["lag"] = s.endpoint, newest-s.response.GetAppliedIndex()
	if s.via != "" {
		f["via"] = s.via
	}
	return f
}

func (s *nodeStatus) row(newest uint64) []string {
	if s.err != nil {
		return []string{cmp.Or(s.id, "?"), s.endpoint, "down", "", "", "", "", "", "", "", "", "", "", "", "", ""}
	}
	r := s.response
	archive, free := storageCells(r.GetStorage())
	return []string{r.GetNodeId(), s.endpoint, r.GetRole(), cmp.Or(r.GetLeader().GetNodeId(), "-"), number(r.GetTerm()), number(r.GetCommitIndex()),
		number(r.GetAppliedIndex()), number(newest - r.GetAppliedIndex()), number(r.GetClients()), number(r.GetReplayed()),
		r.GetDigest() + "@" + number(r.GetAppliedIndex()), ms(r.GetClusterTimeMs()), r.GetVersion(), number(uint64(r.GetFeatureLevel())),
		archive, free}
}
