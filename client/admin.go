package client

import (
	"bytes"
	"context"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/sys/typed"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Status returns the status of the node at endpoint. It works without a leader. With authentication
// enabled, it requires the monitor or operate permission.
func (c *Client) Status(ctx context.Context, endpoint string) (*kvoncev1.StatusResponse, error) {
	return c.MemberStatus(ctx, endpoint, "")
}

// MemberStatus is like [Client.Status], but returns the status of the member with the given id, which
// the node at endpoint fetches. Use it for members that the client cannot reach. An empty id means
// the node at endpoint.
func (c *Client) MemberStatus(ctx context.Context, endpoint, id string) (*kvoncev1.StatusResponse, error) {
	if _, err := typed.Endpoints(endpoint); err != nil {
		return nil, invalidField("status", err.Error())
	}
	r, err := c.fetchStatus(ctx, endpoint, id)
	if err != nil {
		return nil, queryError(ctx, "status", err)
	}
	return r, nil
}

func (c *Client) fetchStatus(ctx context.Context, endpoint, id string) (*kvoncev1.StatusResponse, error) {
	if c.ctx.Err() != nil {
		return nil, ErrClosed
	}
	conn, err := c.dial(endpoint) // The caller chose the address, so it needs no proof.
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	r, err := kvoncev1.NewClusterClient(conn).Status(ctx, &kvoncev1.StatusRequest{NodeId: id})
	switch {
	case err != nil:
		return nil, c.engine.lookups.explain(ctx, endpoint, err)
	case r.GetAuthenticationError() != "":
		return nil, status.Error(codes.Unauthenticated, r.GetAuthenticationError())
	case r.GetRestricted():
		return nil, status.Error(codes.PermissionDenied, "the status requires a user with the monitor or operate permission")
	}
	return r, nil
}

// ListClients returns up to limit registered clients with IDs above afterID, in ID order, from one
// node's local state. A limit of 0 returns a full page.
func (c *Client) ListClients(ctx context.Context, afterID, limit uint64) (*kvoncev1.ListClientsResponse, error) {
	return queryAny(ctx, c, "list clients", func(ctx context.Context, n kvoncev1.ClusterClient) (*kvoncev1.ListClientsResponse, error) {
		return n.ListClients(ctx, &kvoncev1.ListClientsRequest{AfterId: afterID, Limit: limit})
	})
}

// Settings returns the replicated settings from one node's local state.
func (c *Client) Settings(ctx context.Context) ([]*kvoncev1.SettingInfo, error) {
	r, err := queryAny(ctx, c, "settings", func(ctx context.Context, n kvoncev1.ClusterClient) (*kvoncev1.GetSettingsResponse, error) {
		return n.GetSettings(ctx, &kvoncev1.GetSettingsRequest{})
	})
	return r.GetSettings(), err
}

// TransferLeader transfers leadership to the voter with the given id, or to the most up-to-date
// voter if id is empty. It returns the new leader as reported by the old leader. It waits for the
// given voter to catch up, and returns [ErrRefused] if it is still behind near the deadline of ctx.
func (c *Client) TransferLeader(ctx context.Context, id string) (*kvoncev1.Leader, error) {
	for attempt := 0; ; attempt++ {
		conn, err := c.dialLeader(ctx)
		if err != nil {
			return nil, err
		}
		r, err := kvoncev1.NewClusterClient(conn).TransferLeader(ctx, &kvoncev1.TransferLeaderRequest{NodeId: id, Forward: true})
		_ = conn.Close() // a close error is irrelevant here
		switch {
		case err == nil:
			return r.GetLeader(), nil
		case attempt > 0 || status.Code(err) != codes.FailedPrecondition:
			return nil, changeError(ctx, "transfer leader", err, !provesNoEffect(status.Code(err)))
		}
	}
}

// AddMember adds a node to the cluster as a non-voter. The node must have been started with --join,
// and raftAddress is its Raft host:port. AddMember returns [ErrRefused] if the node does not match
// the arguments. It is idempotent.
func (c *Client) AddMember(ctx context.Context, id, raftAddress string) error {
	return c.changeMembers(ctx, "add member", func(ctx context.Context, n kvoncev1.ClusterClient) error {
		_, err := n.AddMember(ctx, &kvoncev1.AddMemberRequest{NodeId: id, RaftAddress: raftAddress, Forward: true})
		return err
	})
}

// UpdateMember changes a member's Raft address (host:port). It returns [ErrRefused] if the node
// does not respond there. It is idempotent. A member that can still reach another member announces
// its new address automatically.
func (c *Client) UpdateMember(ctx context.Context, id, raftAddress string) error {
	return c.changeMembers(ctx, "update member", func(ctx context.Context, n kvoncev1.ClusterClient) error {
		_, err := n.AddMember(ctx, &kvoncev1.AddMemberRequest{NodeId: id, RaftAddress: raftAddress, Moves: true, Forward: true})
		return err
	})
}

// PromoteMember turns a non-voter into a voter. The non-voter must have caught up. PromoteMember is
// idempotent.
func (c *Client) PromoteMember(ctx context.Context, id string) error {
	return c.changeMembers(ctx, "promote member", func(ctx context.Context, n kvoncev1.ClusterClient) error {
		_, err := n.PromoteMember(ctx, &kvoncev1.PromoteMemberRequest{NodeId: id, Forward: true})
		return err
	})
}

// RemoveMember permanently removes a node. It returns [ErrRefused] if the remaining voters would
// have no reachable quorum. It is idempotent.
func (c *Client) RemoveMember(ctx context.Context, id string) error {
	return c.changeMembers(ctx, "remove member", func(ctx context.Context, n kvoncev1.ClusterClient) error {
		_, err := n.RemoveMember(ctx, &kvoncev1.RemoveMemberRequest{NodeId: id, Forward: true})
		return err
	})
}

// changeMembers sends a membership change to the leader, and retries across leader changes until
// ctx is done. Retrying is safe because membership changes are idempotent. Once an attempt may have
// had an effect, any later error has outcome Unknown.
func (c *Client) changeMembers(ctx context.Context, op string, change func(context.Context, kvoncev1.ClusterClient) error) error {
	sent := false
	for n := 0; ; n++ {
		conn, err := c.dialLeader(ctx)
		if err != nil {
			return changeError(ctx, op, err, sent)
		}
		err = change(ctx, kvoncev1.NewClusterClient(conn))
		_ = conn.Close() // a close error is irrelevant here
		code := status.Code(err)
		sent = sent || !provesNoEffect(code)
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil || c.ctx.Err() != nil || (code != codes.FailedPrecondition && code != codes.Unavailable):
			return changeError(ctx, op, err, sent)
		}
		c.sleep(ctx, c.config.timing.reconnect.Delay(n))
	}
}

// provesNoEffect reports whether a gRPC status code proves that the node changed nothing.
func provesNoEffect(code codes.Code) bool {
	switch code {
	case codes.FailedPrecondition, codes.Aborted, codes.InvalidArgument, codes.Unimplemented, codes.Unauthenticated, codes.PermissionDenied:
		return true
	}
	return false
}

// changeError returns the error for a failed cluster change. If sent is true, an attempt may have
// applied the change, so the outcome is Unknown.
func changeError(ctx context.Context, op string, err error, sent bool) error {
	out, ok := errors.AsType[*Error](err)
	if !ok {
		out = queryError(ctx, op, err)
	}
	out.Op = op
	if sent {
		out.Outcome = Unknown
	}
	return out
}

// leaderRoute is where one node says that the leader is.
type leaderRoute struct {
	// address is the leader's advertised address, and via the address of the node that named it.
	address, via string
	cluster      []byte
}

// findLeader asks the nodes for the leader.
func (c *Client) findLeader(ctx context.Context) (leaderRoute, error) {
	return tryAny(ctx, c, "find leader", func(ctx context.Context, via string) (leaderRoute, error) {
		r, err := query(ctx, c, via, func(ctx context.Context, n kvoncev1.ClusterClient) (*kvoncev1.StatusResponse, error) {
			return n.Status(ctx, &kvoncev1.StatusRequest{})
		})
		route := leaderRoute{r.GetLeader().GetClientAddress(), via, r.GetIncarnation()}
		switch {
		case err == nil && c.isOtherCluster(r.GetIncarnation()):
			err = status.Error(codes.Unavailable, errWrongCluster.Error())
		case err == nil && route.address == "":
			err = status.Error(codes.Unavailable, "no leader is known")
		}
		return route, err
	})
}

// dialLeader connects to the leader, or else to the node that named it, which forwards changes.
func (c *Client) dialLeader(ctx context.Context) (*grpc.ClientConn, error) {
	route, err := c.findLeader(ctx)
	if err != nil {
		return nil, err
	}
	direct, cancel := context.WithTimeout(ctx, c.config.timing.redirect)
	defer cancel()
	conn, err := c.dialMemberOf(direct, route.address, route.cluster)
	if err != nil {
		return c.dial(route.via)
	}
	return conn, nil
}

// isOtherCluster reports whether a node's incarnation (cluster ID) differs from the client's. If
// so, it also makes the connection manager verify which cluster the endpoints belong to.
func (c *Client) isOtherCluster(incarnation []byte) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	own := c.engine.incarnation
	foreign := len(own) > 0 && len(incarnation) > 0 && !bytes.Equal(own, incarnation)
	if foreign {
		c.engine.verifyCluster = true
		c.wakeLocked()
	}
	return foreign
}
