package drivers

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"testing"

	"github.com/stretchr/testify/require"
	"gorm.io/gorm"

	"github.com/kvonce/kvonce/client/sqloutbox"
)

var errDeclined = errors.New("declined")

// expect turns any other result than the wanted error into an error.
func expect(want, got error) error {
	if !errors.Is(got, want) {
		return fmt.Errorf("got the error %v instead of %v", got, want)
	}
	return nil
}

// declinedPayment fails after its INSERT, which only GORM's own transaction undoes.
type declinedPayment payment

func (declinedPayment) TableName() string           { return "payments" }
func (*declinedPayment) AfterCreate(*gorm.DB) error { return errDeclined }

func createUndone(orm *gorm.DB) error { return orm.Create(&payment{Reference: "undone"}).Error }

// savepointStyles are like gormStyles, but need GORM's outermost transactions to be savepoints.
var savepointStyles = map[string]func(*gorm.DB) error{
	"Begin": func(orm *gorm.DB) error {
		undone := orm.Begin()
		if err := cmp.Or(createUndone(undone), undone.Rollback().Error); err != nil {
			return err
		}
		tx := orm.Begin()
		defer tx.Rollback()
		return cmp.Or(createPaid(tx), tx.Commit().Error)
	},
	"SavePoint": func(orm *gorm.DB) error {
		tx := orm.Begin()
		return cmp.Or(createPaid(tx), tx.SavePoint("s").Error, createUndone(tx), tx.RollbackTo("s").Error,
			tx.Commit().Error)
	},
	"failed transaction": func(orm *gorm.DB) error {
		err := orm.Transaction(func(tx *gorm.DB) error { return cmp.Or(tx.Transaction(createUndone), errDeclined) })
		return cmp.Or(expect(errDeclined, err), createPaid(orm))
	},
	"failed hook": func(orm *gorm.DB) error {
		return cmp.Or(expect(errDeclined, orm.Create(&declinedPayment{Reference: "undone"}).Error), createPaid(orm))
	},
	"failed write": func(orm *gorm.DB) error { // Without a savepoint, it would abort the request.
		paid := payment{Reference: "paid"}
		if err := orm.Create(&paid).Error; err != nil {
			return err
		}
		return expect(gorm.ErrDuplicatedKey, orm.Dialector.(gorm.ErrorTranslator).Translate(orm.Create(&paid).Error))
	},
	"row loop": func(orm *gorm.DB) error {
		rows, err := orm.Raw("SELECT 'paid' AS reference").Rows()
		if err != nil {
			return err
		}
		defer rows.Close()
		for err == nil && rows.Next() {
			var p payment
			err = cmp.Or(orm.ScanRows(rows, &p), orm.Create(&p).Error)
		}
		return cmp.Or(err, rows.Err())
	},
}

func testGORM(t *testing.T, pool *sql.DB, prepared bool) {
	styles := maps.Clone(gormStyles)
	maps.Copy(styles, savepointStyles)
	for name, write := range styles {
		t.Run(name, func(t *testing.T) {
			e := newEndpoint(t, pool, prepared)
			e.requireOnePayment(func(ctx context.Context) error { return write(e.orm.WithContext(ctx)) })
		})
	}
	t.Run("outbox", func(t *testing.T) { newEndpoint(t, pool, prepared).testOutbox() })
	t.Run("outbox in Transaction", func(t *testing.T) { newEndpoint(t, pool, prepared).testOutboxInTransaction() })
}

func (e *endpoint) testOutboxInTransaction() {
	pay := func(ctx context.Context, key string, result error) error {
		return expect(result, e.orm.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
			return cmp.Or(createPaid(tx), e.outbox.Add(ctx, sqlTx(tx), sqloutbox.Event{Key: key, Topic: "paid"}), result)
		}))
	}
	e.requireOnePayment(func(ctx context.Context) error {
		return cmp.Or(pay(ctx, "undone", errDeclined), pay(ctx, "paid", nil))
	})
	require.EqualValues(e.t, 1, must(e.outbox.Status(e.t.Context())).Events)
}
