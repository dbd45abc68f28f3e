package drivers

import (
	"context"
	"log"
	"net/http"

	"gorm.io/gorm"

	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

// joinRequest returns a GORM session that runs in the request's transaction, if it has one.
func joinRequest(ctx context.Context, orm *gorm.DB) *gorm.DB {
	session := orm.Session(&gorm.Session{NewDB: true, Context: ctx})
	if tx := sqlidempotent.Tx(ctx); tx != nil {
		session.Statement.ConnPool = &requestTx{tx}
	}
	return session
}

// requestTx has the methods by which GORM recognizes a transaction.
type requestTx struct{ sqlidempotent.Transaction }

func (*requestTx) Commit() error   { panic("to commit, respond with a status below 400") }
func (*requestTx) Rollback() error { panic("to roll back, respond with an error status") }

// createPayment is a handler for the SQL middleware.
func (s *gormService) createPayment(w http.ResponseWriter, r *http.Request) {
	if err := s.recordPayment(r.Context(), r.FormValue("reference")); err != nil {
		log.Print(err)
		http.Error(w, "internal error", http.StatusInternalServerError)
		return
	}
	w.WriteHeader(http.StatusCreated)
}

func (s *gormService) recordPayment(ctx context.Context, reference string) error {
	if err := joinRequest(ctx, s.orm).Create(&payment{Reference: reference}).Error; err != nil {
		return err
	}
	event := sqloutbox.Event{Key: sqlidempotent.Key(ctx) + "/paid", Topic: "paid", Body: []byte(reference)}
	return s.outbox.AddWith(ctx, sqlidempotent.Tx(ctx), event)
}
