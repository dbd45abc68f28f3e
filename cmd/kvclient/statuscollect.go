package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// statusTimeout is the timeout for the status request to each node.
	statusTimeout = 2 * time.Second
	// directPatience is how long a member's own address may take after another node has responded for it.
	directPatience = 500 * time.Millisecond
)

var errForeignAddress = errors.New("its advertised address belongs to another cluster")

// nodeStatus holds a node's status response, or the error from requesting it.
type nodeStatus struct {
	endpoint, id string // id is empty if unknown
	// via is the endpoint that fetched the status, if the node's own address did not work.
	via      string
	response *kvoncev1.StatusResponse
	err      error
	// viaErr is why no other node could fetch the status either.
	viaErr error
	// foreign reports that another cluster responded at the member's advertised address.
	foreign bool
}

// collectStatus queries the given endpoints, and then any other members that their responses list.
func collectStatus(ctx context.Context, c *client.Client, endpoints []string) ([]nodeStatus, error) {
	all := queryStatuses(ctx, c, endpoints)
	// A lagging node may not know a new token yet, so a denial is final only if no node accepts the
	// token.
	accepted := slices.ContainsFunc(all, func(s nodeStatus) bool { return s.err == nil })
	for _, s := range all {
		if !accepted && exitCode(s.err) == exitNotAllowed {
			return nil, s.err
		}
	}
	members := otherMembers(all)
	found := make([]nodeStatus, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		wg.Go(func() { found[i] = m.query(ctx, c) })
	}
	wg.Wait()
	// A member's result replaces the failure of an endpoint with the same address.
	all = slices.DeleteFunc(all, func(s nodeStatus) bool {
		return s.err != nil && slices.ContainsFunc(found, func(m nodeStatus) bool { return m.endpoint == s.endpoint })
	})
	all = append(all, found...)
	identifyUnreachable(all)
	slices.SortStableFunc(all, func(a, b nodeStatus) int { return cmp.Compare(a.id, b.id) })
	return all, nil
}

// otherMember is a member that no endpoint has responded for.
type otherMember struct {
	id, address string
	// namedBy is the status that lists the member.
	namedBy nodeStatus
	// tried is the result of an endpoint that has the member's address, if there is one.
	tried *nodeStatus
}

func otherMembers(endpoints []nodeStatus) (list []otherMember) {
	known := map[string]bool{}
	for _, s := range endpoints {
		known[s.id] = true
	}
	for _, s := range endpoints {
		for _, m := range s.response.GetMembers() {
			if known[m.GetId()] || m.GetClientAddress() == "" {
				continue
			}
			known[m.GetId()] = true
			other := otherMember{id: m.GetId(), address: m.GetClientAddress(), namedBy: s}
			if i := slices.IndexFunc(endpoints, func(e nodeStatus) bool { return e.endpoint == other.address }); i >= 0 {
				other.tried = new(endpoints[i])
			}
			list = append(list, other)
		}
	}
	return list
}

// query fetches the member's status from its advertised address, or else through the node that
// listed it. It asks both at once, because a firewall may silently drop the direct request, and
// statuses from different times would show a false lag.
func (m otherMember) query(ctx context.Context, c *client.Client) nodeStatus {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	var (
		fetched *kvoncev1.StatusResponse
		err     error
		fetch   sync.WaitGroup
	)
	fetch.Go(func() {
		if fetched, err = c.MemberStatus(ctx, m.namedBy.endpoint, m.id); err == nil && m.inCluster(fetched) {
			time.AfterFunc(directPatience, cancel)
		}
	})
	s := m.queryDirectly(ctx, c)
	if s.err == nil {
		cancel()
	}
	if fetch.Wait(); s.err == nil {
		return s
	}
	if s.viaErr = err; err != nil || !m.inCluster(fetched) {
		return s
	}
	return nodeStatus{endpoint: m.address, id: m.id, via: m.namedBy.endpoint, response: fetched}
}

func (m otherMember) queryDirectly(ctx context.Context, c *client.Client) nodeStatus {
	s := m.tried
	if s == nil {
		s = &queryStatuses(ctx, c, []string{m.address})[0]
	}
	out := nodeStatus{endpoint: m.address, id: m.id, err: s.err}
	switch {
	case s.err != nil:
	case !m.inCluster(s.response):
		out.err, out.foreign = errForeignAddress, true
	case s.id != m.id:
		out.err = errors.New("its advertised address reaches " + s.id)
	default:
		out.response = s.response
	}
	return out
}

// inCluster reports whether a response may be the member's. A node that is still starting has no
// cluster ID.
func (m otherMember) inCluster(r *kvoncev1.StatusResponse) bool {
	own := m.namedBy.response.GetIncarnation()
	return len(own) == 0 || len(r.GetIncarnation()) == 0 || bytes.Equal(own, r.GetIncarnation())
}

// identifyUnreachable fills in the IDs of unreachable endpoints by looking up their addresses in the
// member list.
func identifyUnreachable(all []nodeStatus) {
	for _, m := range membersOf(all) {
		for i := range all {
			if all[i].id == "" && all[i].endpoint == m.GetClientAddress() {
				all[i].id = m.GetId()
			}
		}
	}
}

func queryStatuses(ctx context.Context, c *client.Client, endpoints []string) []nodeStatus {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	all := make([]nodeStatus, len(endpoints))
	var wg sync.WaitGroup
	for i, e := range endpoints {
		wg.Go(func() {
			response, err := c.Status(ctx, e)
			all[i] = nodeStatus{endpoint: e, id: response.GetNodeId(), response: response, err: err}
		})
	}
	wg.Wait()
	return all
}
