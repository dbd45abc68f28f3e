package main

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"net/http"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

type order struct {
	ID    string `json:"id"`
	Cents int64  `json:"cents"`
}

// shop stores orders, charges them, and announces those that were paid.
type shop struct {
	db              *sql.DB
	charges, events *sqloutbox.Outbox // one for each destination
	provider        string            // the card provider's URL
}

// placeOrder runs only for a new order. Its key, its row and its charge commit together.
func (s *shop) placeOrder(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
	var o order
	if err := json.Unmarshal(m.Body, &o); err != nil {
		return nil, consume.GiveUp(err)
	}
	if _, err := tx.ExecContext(ctx, "INSERT INTO orders VALUES ($1, $2, 'new')", o.ID, o.Cents); err != nil {
		return nil, err
	}
	charge := sqloutbox.Event{Key: o.ID + "/charge", Topic: "charges", OrderKey: o.ID, Body: m.Body}
	charge.Headers = traceHeaders(ctx)
	return nil, s.charges.Add(ctx, tx, charge)
}

// A redirect could turn the POST into a successful GET, such as that of a login page.
var httpClient = &http.Client{
	CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
}

// chargeCard is a publisher. It can run more than once, so the provider gets the event's key.
func (s *shop) chargeCard(ctx context.Context, e sqloutbox.Event) error {
	request, err := http.NewRequestWithContext(ctx, "POST", s.provider+"/"+e.Topic, bytes.NewReader(e.Body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Idempotency-Key", e.Key)
	response, err := httpClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	switch response.StatusCode {
	case http.StatusOK, http.StatusCreated:
		return s.settle(ctx, e, "paid")
	case http.StatusPaymentRequired: // A decline is a result. An error would be retried forever.
		return s.settle(ctx, e, "declined")
	}
	return fmt.Errorf("the card provider responded with %s", response.Status)
}

// settle records a charge's result, and announces it. A second call changes nothing.
func (s *shop) settle(ctx context.Context, charge sqloutbox.Event, state string) error {
	tx, err := s.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	id := charge.OrderKey
	result, err := tx.ExecContext(ctx, "UPDATE orders SET state = $1 WHERE id = $2 AND state = 'new'", state, id)
	if err != nil {
		return err
	}
	if changed, err := result.RowsAffected(); changed == 0 {
		return err
	}
	event := sqloutbox.Event{Key: id + "/" + state, Topic: "orders." + state, OrderKey: id, Body: charge.Body}
	if err := s.events.Add(ctx, tx, event); err != nil {
		return err
	}
	return tx.Commit()
}

// ship is the second service's handler. Its inbox removes the duplicates that a relay can cause.
func ship(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
	_, err := tx.ExecContext(ctx, "INSERT INTO shipments VALUES ($1)", m.Headers.Get(sqloutbox.OrderKeyHeader))
	return nil, err
}
