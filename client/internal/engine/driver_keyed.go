package engine

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// maxResends limits how often an inbox call is resent as a new request after its response was lost.
const maxResends = 8

// LostRequest is a request that may have run, and whose response cannot be retrieved.
type LostRequest struct {
	// sent is when its first attempt was sent, and cluster the ID of the cluster that it was sent
	// to.
	sent    time.Time
	cluster []byte
}

// WriteKeyed sends an inbox command, which the cluster also deduplicates by message key, and
// waits until the cluster responds or ctx is done. If the response is permanently lost, for example
// because the registration expired, it resends the command as a new request. If a Begin call fails,
// the driver releases any grant that still results from it.
//
// The earlier request, which may be nil, may already have done the command's work. After an error,
// only the reply's Lost field is set, and only if the command may have run.
func (d *Driver) WriteKeyed(ctx context.Context, cmd Command, earlier *LostRequest) (Reply, *Error) {
	x := newCommand(kindWrite, cmd).after(earlier)
	for resends := 0; ; resends++ {
		r, err := d.send(ctx, x)
		if err == nil {
			return r, nil
		}
		responseLost := err.Outcome != NotApplied && isResponseLost(err.Code)
		if responseLost && resends < maxResends && ctx.Err() == nil {
			x = x.newResend()
			continue
		}
		if x.command.GetInbox().GetBegin() != nil {
			d.disown(x)
		}
		if x.lost != nil || err.Outcome == Applied { // A request may have run, but its result is lost.
			err.Outcome = Unknown
		}
		switch {
		case err.Outcome == NotApplied:
			return Reply{}, err
		case x.lost != nil:
			return Reply{Lost: x.lost}, err
		default:
			return Reply{Lost: x.asLost()}, err
		}
	}
}

// isResponseLost reports whether a code means that the request may have run and its response cannot
// be retrieved.
func isResponseLost(code Code) bool {
	switch code {
	case convert.Code(kvoncev1.Code_ANSWER_GONE), convert.Code(kvoncev1.Code_STALE_SEQUENCE),
		convert.Code(kvoncev1.Code_UNKNOWN_CLIENT), convert.Code(kvoncev1.Code_CLIENT_EXPIRED):
		return true
	}
	return false
}

// disown handles a single Begin call whose caller has stopped waiting.
func (d *Driver) disown(x *call) {
	begin := x.command.GetInbox()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.engine.disown(x, disownedBegin{consumer: begin.GetConsumer(), key: begin.GetMessageKey()}, time.Now())
	d.wakeLocked()
}

// asLost describes a write that was sent.
func (c *call) asLost() *LostRequest {
	return &LostRequest{sent: c.sent, cluster: c.identity.clusterID}
}

// newResend returns a new call that repeats the command of c, whose response was lost.
func (c *call) newResend() *call {
	return newCommand(c.kind, Command{Op: c.op, Proto: c.command}).after(c.asLost())
}

// after marks c as repeating the work of a lost request, unless that is nil. It binds c to the same
// cluster.
func (c *call) after(lost *LostRequest) *call {
	if lost != nil {
		c.lost = lost
		c.sent = lost.sent
		c.cluster = lost.cluster
	}
	return c
}
