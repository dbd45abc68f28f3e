package sqlinbox

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime/debug"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/label"
	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// messageTx describes one transaction that the inbox begins for a message.
type messageTx struct {
	record   *record
	handler  Handler
	prepared preparedStatements
	// interrupted returns an error if the handler must no longer start.
	interrupted func() error
	// deletesFailures reports that the message may have a row in the failures table.
	deletesFailures bool
}

// applyMessage runs a message's transaction, and reports whether the handler was called. The end of
// ctx cancels the handler's context, but the transaction has a grace period in which to commit.
func (x *Inbox) applyMessage(ctx context.Context, tx messageTx) (handled bool, err error) {
	lasting, cancel := grace.Extend(ctx)
	defer cancel()
	err = x.transact(lasting, sqldb.TxOptions{Isolation: x.isolation, HasHandler: true}, func(s session) error {
		s.prepared = tx.prepared
		err := s.process(tx.record, func() ([]byte, error) {
			if err := tx.interrupted(); err != nil { // The claim may have waited for long.
				return nil, err
			}
			handled = true
			return s.handle(ctx, tx.handler, *tx.record.message)
		})
		if err == nil && tx.deletesFailures {
			_, err = s.exec("delete_failures", tx.record.id)
		}
		return err
	})
	if e := outermost(err); !handled && e.Code == consume.CodeHandlerFailed {
		e.Code = consume.CodeNotSent
	}
	return handled, err
}

// handle calls the handler. A panic becomes an error, so that it affects only this message.
func (s session) handle(ctx context.Context, h Handler, m consume.Message) (result []byte, err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("handler panicked: %v", v)
			s.logger.Error("handler panicked", "consumer", s.consumer, "key", label.Text(m.Key),
				"correlation", label.Text(m.CorrelationID), "err", err, "stack", string(debug.Stack()))
		}
	}()
	m.Body = bytes.Clone(m.Body) // A retry needs the original, even if the handler changes it.
	return s.callJoinable(ctx, func(ctx context.Context) ([]byte, error) { return h(ctx, s.tx, m) })
}

// mayPassOnRetry reports whether the database, and not the message, has caused a handler's error.
func (x *Inbox) mayPassOnRetry(err error) bool {
	// Drivers close the connection when a deadline of the handler expires. That is a failure.
	return x.db.IsTransient(err) && !errors.Is(err, context.DeadlineExceeded)
}
