package client

import (
	"context"
	"io"

	"github.com/kvonce/kvonce/client/internal/engine"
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
	return c.driver.Status(ctx, endpoint, id)
}

// ListClients returns up to limit registered clients with IDs above afterID, in ID order, from one
// node's local state. A limit of 0 returns a full page.
func (c *Client) ListClients(ctx context.Context, afterID, limit uint64) (*kvoncev1.ListClientsResponse, error) {
	return engine.Query(ctx, c.driver, "list clients", func(ctx context.Context, n kvoncev1.ClusterClient) (*kvoncev1.ListClientsResponse, error) {
		return n.ListClients(ctx, &kvoncev1.ListClientsRequest{AfterId: afterID, Limit: limit})
	})
}

// Settings returns the replicated settings from one node's local state.
func (c *Client) Settings(ctx context.Context) ([]*kvoncev1.SettingInfo, error) {
	r, err := engine.Query(ctx, c.driver, "settings", func(ctx context.Context, n kvoncev1.ClusterClient) (*kvoncev1.GetSettingsResponse, error) {
		return n.GetSettings(ctx, &kvoncev1.GetSettingsRequest{})
	})
	return r.GetSettings(), err
}

// TransferLeader transfers leadership to the voter with the given id, or to the most up-to-date
// voter if id is empty. It returns the new leader as reported by the old leader. It waits for the
// given voter to catch up, and returns [ErrRefused] if it is still behind near the deadline of ctx.
func (c *Client) TransferLeader(ctx context.Context, id string) (*kvoncev1.Leader, error) {
	return c.driver.TransferLeader(ctx, id)
}

// AddMember adds a node to the cluster as a non-voter. The node must have been started with --join,
// and raftAddress is its Raft host:port. AddMember returns [ErrRefused] if the node does not match
// the arguments. It is idempotent.
func (c *Client) AddMember(ctx context.Context, id, raftAddress string) error {
	request := &kvoncev1.AddMemberRequest{NodeId: id, RaftAddress: raftAddress, Forward: true}
	return engine.ChangeMembers(ctx, c.driver, "add member", request, kvoncev1.ClusterClient.AddMember)
}

// UpdateMember changes a member's Raft address (host:port). It returns [ErrRefused] if the node
// does not respond there. It is idempotent. A member that can still reach another member announces
// its new address automatically.
func (c *Client) UpdateMember(ctx context.Context, id, raftAddress string) error {
	request := &kvoncev1.AddMemberRequest{NodeId: id, RaftAddress: raftAddress, Moves: true, Forward: true}
	return engine.ChangeMembers(ctx, c.driver, "update member", request, kvoncev1.ClusterClient.AddMember)
}

// PromoteMember turns a non-voter into a voter. The non-voter must have caught up. PromoteMember is
// idempotent.
func (c *Client) PromoteMember(ctx context.Context, id string) error {
	request := &kvoncev1.PromoteMemberRequest{NodeId: id, Forward: true}
	return engine.ChangeMembers(ctx, c.driver, "promote member", request, kvoncev1.ClusterClient.PromoteMember)
}

// RemoveMember permanently removes a node. It returns [ErrRefused] if the remaining voters would
// have no reachable quorum. It is idempotent.
func (c *Client) RemoveMember(ctx context.Context, id string) error {
	request := &kvoncev1.RemoveMemberRequest{NodeId: id, Forward: true}
	return engine.ChangeMembers(ctx, c.driver, "remove member", request, kvoncev1.ClusterClient.RemoveMember)
}

// Snapshot streams a consistent backup without blocking writes. By default, the backup contains
// every write acknowledged before the call. With [Serializable], it contains one node's local state
// and needs no leader. The backup is complete only if reading ends with [io.EOF]. The caller must
// close the reader. Cancelling ctx aborts the backup.
func (c *Client) Snapshot(ctx context.Context, options ...ReadOption) (io.ReadCloser, error) {
	o := readOptionsOf(options)
	if o.invalid != nil || o.read.MaxAgeMs > 0 || o.limit > 0 || o.keysOnly || o.consistent {
		return nil, invalidField("snapshot", "Serializable is the only supported read option")
	}
	return c.driver.Snapshot(ctx, o.read.Consistency)
}
