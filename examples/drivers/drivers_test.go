package drivers

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	"github.com/kvonce/kvonce/broker/kvnats"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/examples/internal/logtest"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

type service interface {
	Consume(context.Context, consume.Source) error
	Webhook(context.Context, consume.Message) error
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func startPostgres(t *testing.T) *sqlserver.Server {
	server, err := sqlserver.StartPostgres("fsync=on")
	if errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { server.Close() })
	return server
}

// The outbox rejects the oversized event after the row was written, so that row must be rolled back.
func TestRowKeyAndEventCommitTogether(t *testing.T) {
	logtest.Watch(t, logtest.DeadLetters, "dropped a stale message")
	ctx, js := t.Context(), brokerserver.StartNATS(t).Connect(t)
	pool := must(pgxpool.New(ctx, startPostgres(t).PostgresDSN()))
	defer pool.Close()
	db, oversized := stdlib.OpenDBFromPool(pool), make([]byte, 300_000)
	require.NoError(t, sqlinbox.CreateSchema(ctx, db, sqlinbox.Postgres))
	require.NoError(t, sqloutbox.CreateSchema(ctx, db, sqloutbox.Postgres))
	must(js.CreateStream(ctx, jetstream.StreamConfig{Name: "dead"}))
	stream := must(js.CreateStream(ctx, jetstream.StreamConfig{Name: "payments"}))
	for _, e := range []sqloutbox.Event{{Key: "a"}, {Key: "b"}, {Key: "b"}, {Key: "c", Body: oversized}} {
		e.Topic = "payments"
		require.NoError(t, kvnats.NewPublisher(js)(ctx, e))
	}

	for _, name := range []string{"pgx", "gorm", "prepared"} {
		orm := must(gorm.Open(postgres.New(postgres.Config{Conn: db}), &gorm.Config{PrepareStmt: name == "prepared"}))
		require.NoError(t, orm.AutoMigrate(&payment{}))
		inbox := must(sqlinbox.Open(ctx, db, sqlinbox.Postgres, name, sqlinbox.WithMaxAttempts(1)))
		outbox := must(sqloutbox.Open(ctx, db, sqloutbox.Postgres, name))
		var s service = &gormService{orm, inbox, outbox}
		if name == "pgx" {
			s = &pgxService{pool, inbox, outbox}
		}
		require.NoError(t, s.Webhook(ctx, consume.Message{Key: "new", Entity: "e", Sequence: 2}))
		require.NoError(t, s.Webhook(ctx, consume.Message{Key: "stale", Entity: "e", Sequence: 1}))
		require.NoError(t, s.Webhook(ctx, consume.Message{Key: "a"}))
		require.NoError(t, s.Webhook(ctx, consume.Message{Key: "a"}))
		require.ErrorContains(t, s.Webhook(ctx, consume.Message{Key: "c", Body: oversized}), "the limit is")
		require.ErrorIs(t, outbox.Add(ctx, sqlTx(orm), sqloutbox.Event{Key: "k", Topic: "t"}), consume.ErrInvalid)
		consumeAll(t, s, js, must(stream.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: name, MaxAckPending: -1})))

		var references []string
		require.NoError(t, orm.Raw("DELETE FROM payments RETURNING reference").Scan(&references).Error)
		require.ElementsMatch(t, []string{"new", "a", "b"}, references, name)
		require.EqualValues(t, 3, must(outbox.Status(ctx)).Events, name)
	}
}

func consumeAll(t *testing.T, s service, js jetstream.JetStream, consumer jetstream.Consumer) {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	source := kvnats.NewSource(kvnats.Config{JetStream: js, Stream: "payments", Consumer: consumer.CachedInfo().Name,
		DeadLetterSubject: "dead", Key: kvnats.EventKey})
	stopped := make(chan error, 1)
	go func() { stopped <- s.Consume(ctx, source) }()
	require.Eventually(t, func() bool {
		info, err := consumer.Info(ctx)
		return len(stopped) > 0 || (err == nil && info.NumPending == 0 && info.NumAckPending == 0)
	}, 2*time.Minute, 20*time.Millisecond)
	stop()
	require.NoError(t, <-stopped)
}
