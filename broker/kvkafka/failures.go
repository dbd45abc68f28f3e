package kvkafka

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// fatalErrors lists the errors that usually persist until an operator changes the configuration or
// restarts the worker.
var fatalErrors = []error{
	kgo.ErrClientClosed,
	kerr.SaslAuthenticationFailed, kerr.TopicAuthorizationFailed, kerr.GroupAuthorizationFailed,
	kerr.InvalidGroupID, kerr.InvalidSessionTimeout, kerr.InconsistentGroupProtocol, kerr.UnsupportedAssignor,
	kerr.FencedInstanceID,
	kerr.OffsetOutOfRange, // reported only with kgo.NoResetOffset
	kerr.UnknownTopicID,   // the topic was deleted, and franz-go does not switch to a recreated topic
}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

func isFatal(err error) bool {
	_, tooLarge := errors.AsType[*kgo.ErrDecompressTooLarge](err)
	return tooLarge || isAny(err, fatalErrors...)
}

const (
	gracePeriod = time.Minute
	// graceGap separates two series of errors. It is well above the longest delay between retries.
	graceGap = 30 * time.Second
)

// grace limits the retries of fatal errors that can also be brief. Amazon MSK, for example, can
// reject valid credentials while it replaces a broker.
type grace struct {
	period      time.Duration
	first, last time.Time // of the current series of errors
}

// excuses reports whether err is one of the brief errors and should still be retried.
func (g *grace) excuses(err error, brief ...error) bool {
	return isAny(err, brief...) && g.allows(time.Now())
}

func (g *grace) allows(now time.Time) bool {
	if now.Sub(g.last) > graceGap {
		g.first = now
	}
	g.last = now
	return now.Sub(g.first) < g.period
}

// OnBrokerConnect implements [kgo.HookBrokerConnect]. franz-go retries a fetch forever without
// reporting its errors, so nothing else would show why a broker's partitions have stopped.
func (m *member) OnBrokerConnect(broker kgo.BrokerMetadata, _ time.Duration, _ net.Conn, err error) {
	if err == nil || isAny(err, context.Canceled, kgo.ErrClientClosed) {
		return
	}
	m.mu.Lock()
	logger := m.logger // nil until Open, which returns such errors itself
	m.mu.Unlock()
	if logger == nil {
		return
	}
	address := net.JoinHostPort(broker.Host, strconv.Itoa(int(broker.Port)))
	if ok, _ := m.unreachable.Allow(address, time.Now()); ok {
		logger.Warn("cannot connect to a Kafka broker; retrying", "broker", address, "error", err)
	}
}
