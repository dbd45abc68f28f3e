package kvkafka

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client"
)

// logins is a fixture whose broker can reject valid credentials.
type logins struct {
	*fixture
	proxy    *conformance.Proxy
	login    kgo.Opt
	rejected atomic.Bool
}

func newLogins(t *testing.T) *logins {
	t.Parallel()
	broker := startBroker(t, kfake.EnableSASL(), kfake.Superuser("PLAIN", "admin", "test"))
	l := &logins{
		fixture: createTopics(t, broker, "payments", 1), proxy: conformance.NewProxy(t, broker.ListenAddrs()[0]),
		login: kgo.SASL(plain.Auth{User: "admin", Pass: "test"}.AsMechanism()),
	}
	broker.ControlKey(int16(kmsg.SASLAuthenticate), func(request kmsg.Request) (kmsg.Response, error, bool) {
		broker.KeepControl()
		response := request.ResponseKind().(*kmsg.SASLAuthenticateResponse)
		response.ErrorCode = kerr.SaslAuthenticationFailed.Code
		return response, nil, l.rejected.Load()
	})
	return l
}

func (l *logins) config() Config { return l.fixture.config(l.login, dialOnly(l.proxy.Addr())) }

func (l *logins) rejectReconnections() {
	l.rejected.Store(true)
	l.proxy.Cut()
	l.proxy.Restore()
}

func TestRunOutlastsRejectedLogins(t *testing.T) {
	l := newLogins(t)
	l.produce(numbered(1), l.login)
	source, log := l.openWith(l.config(), client.SourceConfig{})
	l.receiveUntil(source, func() bool { return l.committed(0) == 1 })
	l.rejectReconnections()
	l.receiveUntil(source, func() bool { return strings.Count(log.String(), "consumer error; continuing") >= 3 })
	l.rejected.Store(false)
	l.produce(numbered(1), l.login)
	l.receiveUntil(source, func() bool { return l.committed(0) == 2 })
}

func TestRunStopsWhenLoginsKeepFailing(t *testing.T) {
	l := newLogins(t)
	l.produce(numbered(1), l.login)
	source, _ := l.openWith(l.config(), client.SourceConfig{})
	source.member.grace.period = 200 * time.Millisecond
	l.receive(source, 1)
	l.rejectReconnections()
	require.ErrorIs(t, l.receiveError(source), kerr.SaslAuthenticationFailed)

	_, err := l.tryOpen(l.config())
	conformance.RequireOpenError(t, err, client.CodeInvalidOption, "SASL_AUTHENTICATION_FAILED")
}

func TestReplayOutlastsRejectedLogins(t *testing.T) {
	l := newLogins(t)
	letters := numbered(1)
	letters[0].Topic = l.topic + deadSuffix
	l.produce(letters, l.login)
	replay, log := NewSource(l.config()).DeadLetters(), new(conformance.LogBuffer)
	require.NoError(t, replay.Open(l.ctx(), client.SourceConfig{Consumer: "debits", Logger: log.Logger()}))
	l.rejectReconnections()
	result := make(chan error, 1)
	go func() {
		_, err := replay.Receive(t.Context(), 1)
		result <- err
	}()
	l.eventually(func() bool { return len(result) > 0 || strings.Contains(log.String(), "SASL_AUTHENTICATION_FAILED") })
	l.rejected.Store(false)
	require.NoError(t, <-result)
}

func TestRunOutlastsOneStaleTopicID(t *testing.T) {
	t.Parallel()
	for _, key := range []kmsg.Key{kmsg.Fetch, kmsg.OffsetFetch, kmsg.OffsetCommit} {
		t.Run(key.Name(), func(t *testing.T) {
			f := newFixture(t, 1)
			f.produce(numbered(1))
			source := f.open()
			f.eventually(func() bool { return source.config.Client.BufferedFetchRecords() > 0 })
			fault := f.broker.Fault(kfake.Fault{Keys: []kmsg.Key{key}, Topic: f.topic, Err: kerr.UnknownTopicID, Count: 1})
			f.receiveUntil(source, func() bool { return f.committed(0) == 1 && fault.Hits() > 0 })
		})
	}
}

func TestGraceEndsOnlyForErrorsThatKeepRecurring(t *testing.T) {
	g, now := grace{period: time.Minute}, time.Now()
	for range 10 {
		now = now.Add(time.Hour)
		require.True(t, g.allows(now))
	}
	for _, want := range []bool{true, true, true, true, true, false} {
		now = now.Add(10 * time.Second)
		require.Equal(t, want, g.allows(now))
	}
}

// franz-go retries a failed fetch forever and reports nothing.
func TestUnreachableBrokerIsLogged(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(1))
	proxy := conformance.NewProxy(t, f.broker.ListenAddrs()[0])
	source, log := f.openWith(f.config(dialOnly(proxy.Addr())), client.SourceConfig{})
	f.receive(source, 1)
	proxy.Cut()
	f.eventually(func() bool { return strings.Contains(log.String(), "cannot connect to a Kafka broker") })
	proxy.Restore()
}

func TestClientOptionsAcceptEitherWayToTurnOffAutomaticCommits(t *testing.T) {
	for name, opt := range map[string]kgo.Opt{"marks": kgo.AutoCommitMarks(), "disable": kgo.DisableAutoCommit()} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 1)
			f.produce(numbered(2))
			source := f.open(opt)
			f.ack(f.receive(source, 2)[0])
			f.stop(source)
			require.EqualValues(t, 1, f.committed(0))
		})
	}
}
