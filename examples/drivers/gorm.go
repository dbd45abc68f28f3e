package drivers

import (
	"context"
	"database/sql"
	"errors"

	"gorm.io/gorm"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

type payment struct {
	ID        int64
	Reference string
}

type gormService struct {
	orm    *gorm.DB
	inbox  *sqlinbox.Inbox
	outbox *sqloutbox.Outbox
}

// join returns a GORM session that runs in tx.
func join(ctx context.Context, orm *gorm.DB, tx *sql.Tx) *gorm.DB {
	session := orm.Session(&gorm.Session{NewDB: true, Context: ctx, SkipDefaultTransaction: true})
	session.Statement.ConnPool = tx
	return session
}

// sqlTx returns the transaction of a GORM session, or nil, which Once and Add reject.
func sqlTx(session *gorm.DB) *sql.Tx {
	pool := session.Statement.ConnPool
	if prepared, ok := pool.(*gorm.PreparedStmtTX); ok {
		pool = prepared.Tx
	}
	tx, _ := pool.(*sql.Tx)
	return tx
}

func (s *gormService) pay(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
	if err := join(ctx, s.orm, tx).Create(&payment{Reference: m.Key}).Error; err != nil {
		return nil, err
	}
	return nil, s.outbox.Add(ctx, tx, sqloutbox.Event{Key: m.Key + "/paid", Topic: "paid", Body: m.Body})
}

func (s *gormService) Consume(ctx context.Context, source consume.Source) error {
	return s.inbox.Run(ctx, source, s.pay)
}

func (s *gormService) Webhook(ctx context.Context, m consume.Message) error {
	return s.orm.WithContext(ctx).Transaction(func(session *gorm.DB) error {
		_, err := s.inbox.Once(ctx, sqlTx(session), m, s.pay)
		if errors.Is(err, consume.ErrStale) {
			return nil // A later message was applied, so commit and acknowledge this one.
		}
		return err
	})
}
