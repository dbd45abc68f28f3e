// Package drivers shows how to use the SQL inbox, its middleware and the outbox with pgx and GORM.
package drivers

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

type pgxService struct {
	pool   *pgxpool.Pool
	inbox  *sqlinbox.Inbox
	outbox *sqloutbox.Outbox
}

func (s *pgxService) pay(ctx context.Context, tx pgx.Tx, m consume.Message) ([]byte, error) {
	if _, err := tx.Exec(ctx, "INSERT INTO payments (reference) VALUES ($1)", m.Key); err != nil {
		return nil, err
	}
	return nil, kvpgx.Add(ctx, s.outbox, tx, sqloutbox.Event{Key: m.Key + "/paid", Topic: "paid", Body: m.Body})
}

func (s *pgxService) Consume(ctx context.Context, source consume.Source) error {
	return s.inbox.Run(ctx, source, kvpgx.Adapt(s.pay))
}

func (s *pgxService) Webhook(ctx context.Context, m consume.Message) error {
	return pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
		_, err := kvpgx.Once(ctx, s.inbox, tx, m, s.pay)
		if errors.Is(err, consume.ErrStale) {
			return nil // A later message was applied, so commit and acknowledge this one.
		}
		return err
	})
}
