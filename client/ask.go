package client

import (
	"context"
	"errors"
	"iter"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// askTimeout bounds one question to one node when there are others to ask.
	askTimeout = 2 * time.Second
	// headStart is how long a node may be silent before the next one is asked too. RFC 8305 advises as much between the addresses of a host.
	headStart = 250 * time.Millisecond
)

// ask asks one node.
func ask[R any](ctx context.Context, c *Client, addr string, question func(context.Context, kvoncev1.ClusterClient) (R, error)) (R, error) {
	var none R
	if c.ctx.Err() != nil {
		return none, ErrClosed
	}
	conn, err := c.dial(addr)
	if err != nil {
		return none, err
	}
	defer conn.Close()
	return question(ctx, kvoncev1.NewClusterClient(conn))
}

// askAny asks the nodes until one answers, ctx ends, or one says that the question is invalid. It may ask several at a time.
func askAny[R any](ctx context.Context, c *Client, op string, question func(context.Context, kvoncev1.ClusterClient) (R, error)) (R, error) {
	try := func(ctx context.Context, addr string) (R, error) { return askBriefly(ctx, c, addr, question) }
	return firstAnswer(ctx, c, op, []codes.Code{codes.InvalidArgument}, staggered(ctx, c.known, try))
}

// firstAnswer makes a round of the nodes again and again until one answers, ctx ends, or one fails in a way that another would too: with one of these
// codes. It gives up too when all encrypt in another way than the client. A denial is final only at
// the end of its round, because a node that lags may not know a new token or permission yet.
func firstAnswer[R any](ctx context.Context, c *Client, op string, final []codes.Code, round iter.Seq2[R, error]) (none R, _ error) {
	last := errors.New("no node was asked")
	wanted := func() bool { return ctx.Err() == nil && c.ctx.Err() == nil }
	for n, hopeless := 0, 0; wanted(); n++ {
		hopeless++
		var denied error
		for r, err := range round {
			if err == nil {
				return r, nil
			}
			if slices.Contains(final, status.Code(err)) {
				return none, askError(ctx, op, err)
			}
			denied = bestDenial(denied, err)
			if !isShut(err) {
				hopeless = 0
			}
			if last = err; !wanted() {
				break
			}
		}
		if denied != nil {
			return none, askError(ctx, op, denied)
		}
		if hopeless == 2 { // as for a session
			break
		}
		c.sleep(ctx, c.config.timing.reconnect.delay(n))
	}
	return none, c.askEnded(ctx, op, last)
}

// bestDenial returns the denial to report after another error, or nil if there has been none. It
// prefers that of a node that recognized the user.
func bestDenial(earlier, err error) error {
	if code := status.Code(err); code == codes.PermissionDenied || code == codes.Unauthenticated && earlier == nil {
		return err
	}
	return earlier
}

// inTurn is a round in which one node is tried at a time.
func inTurn[R any](nodes func() []string, try func(addr string) (R, error)) iter.Seq2[R, error] {
	return func(yield func(R, error) bool) {
		for _, addr := range nodes() {
			if !yield(try(addr)) {
				return
			}
		}
	}
}

// staggered is a round in which the next node is tried when one has failed or has had its head start, so that a silent one holds nobody up. No try
// outlasts the round.
func staggered[R any](ctx context.Context, nodes func() []string, try func(context.Context, string) (R, error)) iter.Seq2[R, error] {
	type result struct {
		answer R
		err    error
	}
	return func(yield func(R, error) bool) {
		var tries sync.WaitGroup
		defer tries.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		addrs := nodes()
		results := make(chan result, len(addrs))
		for begun, ended := 0, 0; ended < len(addrs); {
			var next <-chan time.Time
			if begun < len(addrs) {
				addr := addrs[begun]
				tries.Go(func() { r, err := try(ctx, addr); results <- result{r, err} })
				begun, next = begun+1, time.After(headStart)
			}
			select {
			case <-next:
			case r := <-results:
				if ended++; !yield(r.answer, r.err) {
					return
				}
			}
		}
	}
}

func askBriefly[R any](ctx context.Context, c *Client, addr string, question func(context.Context, kvoncev1.ClusterClient) (R, error)) (R, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	return ask(ctx, c, addr, question)
}

// known returns the addresses of nodes, each once, the current one first.
func (c *Client) known() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.engine
	var addrs []string
	if e.link != nil {
		addrs = append(addrs, e.link.addr)
	}
	for _, addr := range slices.Concat(e.endpoints.configured, e.endpoints.learned) {
		if !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

func (c *Client) sleep(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	case <-c.ctx.Done():
	}
}

func (c *Client) askEnded(ctx context.Context, op string, last error) error {
	if c.ctx.Err() != nil {
		last = ErrClosed
	}
	return askError(ctx, op, last)
}

// askError makes the error for a question that wasn't answered. Questions change nothing.
func askError(ctx context.Context, op string, err error) *Error {
	code := status.Code(err)
	out := &Error{Op: op, Code: clusterCode(code), Outcome: NotApplied, Message: reasonIn(status.Convert(err).Message())}
	if errors.Is(err, ErrClosed) {
		out.Code, out.Message = CodeClosed, ""
	}
	if ctx.Err() != nil {
		out.Cause = contextError(ctx)
		if code == codes.Canceled || code == codes.DeadlineExceeded { // the transport says how it ended the call
			out.Message = "the node gave no answer"
		}
	}
	return out
}
