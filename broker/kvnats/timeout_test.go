package kvnats

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/jepsen/proxy"
)

// Without a quorum, a server accepts requests and never responds. nats.go then waits for as long as
// the context allows, if that has any deadline.
func TestRequestsTimeOutAlthoughTheContextHasADeadline(t *testing.T) {
	f := newFixture(t, defaults)
	source, conn := f.open(), f.JetStream.Conn()
	_, err := conn.SubscribeSync("silent.>")
	require.NoError(t, err)
	silent, err := jetstream.NewWithAPIPrefix(conn, "silent", jetstream.WithDefaultTimeout(50*time.Millisecond))
	require.NoError(t, err)
	source.config.JetStream, source.consumer = silent, leaderless{source.consumer}
	source.pullWait = time.Millisecond
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()

	_, err = source.Receive(ctx, 1)
	require.NoError(t, err)
	for _, unopened := range []consume.Source{NewSource(source.config), source.DeadLetters()} {
		require.ErrorIs(t, unopened.Open(ctx, consume.SourceConfig{Consumer: "debits"}), consume.ErrUnavailable)
	}
	require.NoError(t, ctx.Err())
}

func TestReceiveLogsASilentServer(t *testing.T) {
	f := newFixture(t, defaults)
	source, network := f.openThroughProxy()
	var log strings.Builder
	source.run.Logger, source.pullWait = slog.New(slog.NewTextHandler(&log, nil)), time.Millisecond
	source.consumer = unavailable{source.consumer}
	require.NoError(t, network.Set(proxy.ToTarget, proxy.Flow{Stall: true}))
	_, err := source.Receive(t.Context(), 1)
	require.NoError(t, err)
	require.Contains(t, log.String(), errNoResponse.Error())
}

type unavailable struct{ jetstream.Consumer }

func (unavailable) Info(context.Context) (*jetstream.ConsumerInfo, error) {
	return nil, context.DeadlineExceeded
}

type leaderless struct{ jetstream.Consumer }

func (leaderless) Info(ctx context.Context) (*jetstream.ConsumerInfo, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}
