package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/grace"
	wirecodes "github.com/kvonce/kvonce/internal/wire/codes"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// query sends a request of the Cluster service to one node.
func query[R any](
	ctx context.Context, d *Driver, addr string, request func(context.Context, kvoncev1.ClusterClient) (R, error),
) (R, error) {
	var none R
	if d.ctx.Err() != nil {
		return none, errClosed
	}
	conn, err := d.queryConns.acquire(addr)
	if err != nil {
		return none, err
	}
	defer conn.finishQuery(ctx)
	if cluster := d.clusterToProve(addr); cluster != nil {
		if err := checkMember(ctx, conn, addr, cluster); err != nil {
			return none, d.engine.lookups.explain(ctx, addr, err)
		}
	}
	r, err := request(ctx, kvoncev1.NewClusterClient(conn))
	return r, d.engine.lookups.explain(ctx, addr, err)
}

// finishQuery keeps the connection only for the retry of a query that timed out. Queries are rare, and
// the next one should use the current certificate, and the node that the address leads to by then.
func (conn *pooledConn) finishQuery(ctx context.Context) {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		conn.failed(nodeSilent)
	} else {
		conn.failed(connUnusable)
	}
	conn.release()
}

// Query queries the nodes, possibly several at a time, until one responds. See firstSuccess.
func Query[R any](
	ctx context.Context, d *Driver, op string, request func(context.Context, kvoncev1.ClusterClient) (R, error),
) (R, error) {
	return tryAny(ctx, d, op, func(ctx context.Context, addr string) (R, error) { return query(ctx, d, addr, request) })
}

// tryAny is like queryAny, for a function that needs to know the node's address.
func tryAny[R any](
	ctx context.Context, d *Driver, op string, attempt func(context.Context, string) (R, error),
) (R, error) {
	try := func(ctx context.Context, addr string) (R, error) {
		ctx, cancel := context.WithTimeout(ctx, queryTimeout)
		defer cancel()
		return attempt(ctx, addr)
	}
	return firstSuccess(ctx, d, op, []codes.Code{codes.InvalidArgument}, searchKnown(ctx, d, math.MaxInt, try))
}

// firstSuccess repeats rounds of queries until a node responds, ctx is done, a node fails with one
// of the codes listed in final, or every node has a TLS mismatch. An authentication or permission
// error becomes final only at the end of its round, because a lagging node may not know about a new
// token or permission yet.
func firstSuccess[R any](
	ctx context.Context, d *Driver, op string, final []codes.Code, round iter.Seq2[R, error],
) (none R, _ error) {
	last := errors.New("no request was sent")
	active := func() bool { return ctx.Err() == nil && d.ctx.Err() == nil }
	for n, fatalRounds := 0, 0; active(); n++ {
		fatalRounds++
		var denied error
		for r, err := range round {
			if err == nil {
				return r, nil
			}
			if slices.Contains(final, status.Code(err)) {
				return none, queryError(ctx, op, err)
			}
			denied = bestDenial(denied, err)
			if !isTLSMismatch(err) {
				fatalRounds = 0
			}
			last = err
			if !active() {
				break
			}
		}
		if denied != nil {
			return none, queryError(ctx, op, denied)
		}
		if fatalRounds == maxFatalRounds {
			break
		}
		d.Sleep(ctx, d.config.timing.reconnect.Delay(n))
	}
	if d.ctx.Err() != nil {
		last = errClosed
	}
	return none, d.nameProxy(queryError(ctx, op, last), d.knownAddrs())
}

// bestDenial returns whichever of its two arguments is the more informative authentication or
// permission error, or nil if neither is such an error. It prefers a permission error, because that
// comes from a node that recognized the user.
func bestDenial(earlier, err error) error {
	if code := status.Code(err); code == codes.PermissionDenied || (code == codes.Unauthenticated && earlier == nil) {
		return err
	}
	return earlier
}

// searchKnown returns a sequence that searches the currently known nodes each time it is iterated.
func searchKnown[R any](
	ctx context.Context, d *Driver, parallel int, try func(context.Context, string) (R, error),
) iter.Seq2[R, error] {
	return func(yield func(R, error) bool) {
		s := search[R]{untried: d.knownAddrs(), parallel: parallel, stagger: d.config.timing.stagger, try: try}
		s.results(ctx)(yield)
	}
}

// knownAddrs returns all known node addresses without duplicates, starting with the connected node.
func (d *Driver) knownAddrs() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	e := d.engine
	var current []string
	if e.stream != nil {
		current = []string{e.stream.addr}
	}
	return distinct(current, e.endpoints.configured, e.endpoints.learned)
}

// queryError returns the error for a failed query. The outcome is never in doubt, because queries
// change nothing.
func queryError(ctx context.Context, op string, err error) *Error {
	code := status.Code(err)
	out := &Error{Op: op, Code: clusterCode(code), Outcome: NotApplied}
	out.Message = describeConnError(status.Convert(err).Message())
	if errors.Is(err, errClosed) {
		out.Code, out.Message = codeClosed, ""
	}
	if ctx.Err() != nil {
		out.Cause = grace.ContextError(ctx)
		// Replace gRPC's message, which only repeats the cause.
		if code == codes.Canceled || code == codes.DeadlineExceeded {
			out.Message = "the node did not respond"
		}
	}
	return out
}

// Status returns the status of the member with the given id from the node at endpoint. An empty id
// means that node itself.
func (d *Driver) Status(ctx context.Context, endpoint, id string) (*kvoncev1.StatusResponse, error) {
	request := &kvoncev1.StatusRequest{NodeId: id}
	if err := checkSize("status", request); err != nil {
		return nil, err
	}
	r, err := d.fetchStatus(ctx, endpoint, request)
	if err != nil {
		return nil, d.nameProxy(queryError(ctx, "status", err), []string{endpoint})
	}
	return r, nil
}

func (d *Driver) fetchStatus(
	ctx context.Context, endpoint string, request *kvoncev1.StatusRequest,
) (*kvoncev1.StatusResponse, error) {
	if d.ctx.Err() != nil {
		return nil, errClosed
	}
	conn, err := d.dial(endpoint) // The caller chose the address, so it needs no proof.
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	r, err := kvoncev1.NewClusterClient(conn).Status(ctx, request)
	switch {
	case err != nil:
		return nil, d.engine.lookups.explain(ctx, endpoint, err)
	case r.GetAuthenticationError() != "":
		return nil, status.Error(codes.Unauthenticated, r.GetAuthenticationError())
	case r.GetRestricted():
		return nil, status.Error(codes.PermissionDenied, "the status requires a user with the monitor or operate permission")
	}
	return r, nil
}

// clusterCode maps a gRPC status code from the Cluster service to a Code.
func clusterCode(status fmt.Stringer) Code {
	return cmp.Or(Code(wirecodes.OfGRPC(status.String()).Name), consume.CodeUnavailable)
}
