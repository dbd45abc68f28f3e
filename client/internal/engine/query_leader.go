package engine

import (
	"bytes"
	"context"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// TransferLeader requests a leadership transfer from the leader, and returns the new leader.
func (d *Driver) TransferLeader(ctx context.Context, id string) (*kvoncev1.Leader, error) {
	request := &kvoncev1.TransferLeaderRequest{NodeId: id, Forward: true}
	if err := checkSize("transfer leader", request); err != nil {
		return nil, err
	}
	for attempt := 0; ; attempt++ {
		conn, err := d.dialLeader(ctx)
		if err != nil {
			return nil, err
		}
		r, err := kvoncev1.NewClusterClient(conn).TransferLeader(ctx, request)
		_ = conn.Close() // a close error is irrelevant here
		switch {
		case err == nil:
			return r.GetLeader(), nil
		case attempt > 0 || status.Code(err) != codes.FailedPrecondition:
			return nil, changeError(ctx, "transfer leader", err, !provesNoEffect(status.Code(err)))
		}
	}
}

// ChangeMembers sends a membership change to the leader, and retries across leader changes until
// ctx is done. Retrying is safe because membership changes are idempotent. Once an attempt may have
// had an effect, any later error has outcome Unknown.
func ChangeMembers[Request proto.Message, Response any](
	ctx context.Context, d *Driver, op string, request Request,
	change func(kvoncev1.ClusterClient, context.Context, Request, ...grpc.CallOption) (Response, error),
) error {
	if err := checkSize(op, request); err != nil {
		return err
	}
	sent := false
	for n := 0; ; n++ {
		conn, err := d.dialLeader(ctx)
		if err != nil {
			return changeError(ctx, op, err, sent)
		}
		_, err = change(kvoncev1.NewClusterClient(conn), ctx, request)
		_ = conn.Close() // a close error is irrelevant here
		code := status.Code(err)
		sent = sent || !provesNoEffect(code)
		leaderMayHaveChanged := code == codes.FailedPrecondition || code == codes.Unavailable
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil || d.ctx.Err() != nil || !leaderMayHaveChanged:
			return changeError(ctx, op, err, sent)
		}
		d.Sleep(ctx, d.config.timing.reconnect.Delay(n))
	}
}

// provesNoEffect reports whether a gRPC status code proves that the node changed nothing.
func provesNoEffect(code codes.Code) bool {
	switch code {
	case codes.FailedPrecondition, codes.Aborted, codes.InvalidArgument, codes.Unimplemented,
		codes.Unauthenticated, codes.PermissionDenied:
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
func (d *Driver) findLeader(ctx context.Context) (leaderRoute, error) {
	return tryAny(ctx, d, "find leader", func(ctx context.Context, via string) (leaderRoute, error) {
		r, err := query(ctx, d, via, func(ctx context.Context, n kvoncev1.ClusterClient) (*kvoncev1.StatusResponse, error) {
			return n.Status(ctx, &kvoncev1.StatusRequest{})
		})
		route := leaderRoute{r.GetLeader().GetClientAddress(), via, r.GetIncarnation()}
		switch {
		case err == nil && d.isOtherCluster(r.GetIncarnation()):
			err = status.Error(codes.Unavailable, errWrongCluster.Error())
		case err == nil && route.address == "":
			err = status.Error(codes.Unavailable, "no leader is known")
		}
		return route, err
	})
}

// dialLeader connects to the leader, or else to the node that named it, which forwards changes.
func (d *Driver) dialLeader(ctx context.Context) (*grpc.ClientConn, error) {
	route, err := d.findLeader(ctx)
	if err != nil {
		return nil, err
	}
	direct, cancel := context.WithTimeout(ctx, d.config.timing.redirect)
	defer cancel()
	conn, err := d.dialMemberOf(direct, route.address, route.cluster)
	if err != nil {
		return d.dial(route.via)
	}
	return conn, nil
}

// isOtherCluster reports whether a node's cluster ID differs from the client's. If
// so, it also makes the connection manager verify which cluster the endpoints belong to.
func (d *Driver) isOtherCluster(clusterID []byte) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	own := d.engine.clusterID
	foreign := len(own) > 0 && len(clusterID) > 0 && !bytes.Equal(own, clusterID)
	if foreign {
		d.engine.verifyCluster = true
		d.wakeLocked()
	}
	return foreign
}
