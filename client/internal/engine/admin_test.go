package engine_test

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// fakeLeader is a leader that responds to membership changes with a scripted list of status codes.
// It repeats the last code indefinitely.
type fakeLeader struct {
	kvoncev1.UnimplementedClusterServer
	address   string
	responses []codes.Code
	calls     int
}

// noResponse is a scripted status code that makes the node never respond.
const noResponse = codes.Code(99)

func (o *fakeLeader) Status(context.Context, *kvoncev1.StatusRequest) (*kvoncev1.StatusResponse, error) {
	return &kvoncev1.StatusResponse{Leader: &kvoncev1.Leader{ClientAddress: o.address}}, nil
}

func (o *fakeLeader) RemoveMember(ctx context.Context, _ *kvoncev1.RemoveMemberRequest) (*kvoncev1.RemoveMemberResponse, error) {
	code := o.responses[min(o.calls, len(o.responses)-1)]
	o.calls++
	if code == noResponse {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return &kvoncev1.RemoveMemberResponse{}, status.Error(code, "scripted")
}

// Once a membership change has been sent, it is reported as NotApplied only if a node confirmed
// that the change had no effect.
func TestG4MembershipChangeReportsItsOutcome(t *testing.T) {
	for name, c := range map[string]struct {
		responses []codes.Code
		want      Outcome
		timesOut  bool // the call runs until its deadline
	}{
		"done":                    {[]codes.Code{codes.OK}, Applied, false},
		"refused":                 {[]codes.Code{codes.Aborted}, NotApplied, false},
		"no leader":               {[]codes.Code{codes.FailedPrecondition}, NotApplied, true},
		"no response":             {[]codes.Code{noResponse}, Unknown, true},
		"leadership lost":         {[]codes.Code{codes.Unavailable}, Unknown, true},
		"unknown, then done":      {[]codes.Code{codes.Unavailable, codes.OK}, Applied, false},
		"unknown, then refused":   {[]codes.Code{codes.Unavailable, codes.Aborted}, Unknown, false},
		"unknown, then no leader": {[]codes.Code{codes.Unavailable, codes.FailedPrecondition}, Unknown, true},
		"no leader, then done":    {[]codes.Code{codes.FailedPrecondition, codes.OK}, Applied, false},
	} {
		t.Run(name, func(t *testing.T) {
			// Use virtual time. With a real clock, the deadline could interrupt a request and make
			// its outcome unknown.
			synctest.Test(t, func(t *testing.T) {
				const address = "127.0.0.1:1"
				listener, s := bufconn.Listen(1<<16), grpc.NewServer()
				kvoncev1.RegisterClusterServer(s, &fakeLeader{address: address, responses: c.responses})
				go func() { _ = s.Serve(listener) }()
				t.Cleanup(s.Stop)
				dial := func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }
				k, err := Open(t.Context(), WithEndpoints(address), WithDialOptions(grpc.WithContextDialer(dial)))
				require.NoError(t, err)
				defer k.Close(t.Context())
				timeout := testTimeout
				if c.timesOut {
					timeout = time.Second
				}
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				require.Equal(t, c.want, OutcomeOf(k.RemoveMember(ctx, "n5")))
			})
		})
	}
}
