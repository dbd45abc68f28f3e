package drivers

import (
	"context"
	"database/sql"
	"log"
	"net/http"

	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

// openGORM returns a database whose sessions join the request's transaction through WithContext.
func openGORM(pool *sql.DB, config *gorm.Config) (*gorm.DB, error) {
	joined := sqlidempotent.Join(pool)
	return gorm.Open(postgres.New(postgres.Config{Conn: joined}), config)
}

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
	if err := s.orm.WithContext(ctx).Create(&payment{Reference: reference}).Error; err != nil {
		return err
	}
	event := sqloutbox.Event{Key: sqlidempotent.Key(ctx) + "/paid", Topic: "paid", Body: []byte(reference)}
	return s.outbox.AddWith(ctx, sqlidempotent.Tx(ctx), event)
}
