package kvrabbitmq

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	amqp "github.com/rabbitmq/amqp091-go"
)

var errNodeCheck = errors.New("the node failed a check, so it may have lost its cluster's majority")

// checkNode aborts the session if its node is frozen, or cut off from its cluster. Each check
// writes about 14 KB on every Khepri node, so an idle worker checks less and less often. With
// Mnesia, a cut-off node passes the check.
func (s *session) checkNode(ctx context.Context, queue string, logger *slog.Logger) error {
	if s.refusesChecks.Load() {
		return nil
	}
	err := s.call(ctx, func() error { return s.removeAbsentBinding(queue) })
	failure, ok := errors.AsType[*amqp.Error](err)
	s.atChannelLimit.Store(ok && failure.Code == amqp.NotAllowed) // The broker has closed the connection.
	if (ok && failure.Server && failure.Recover) || errors.Is(err, amqp.ErrChannelMax) || s.atChannelLimit.Load() {
		s.refusesChecks.Store(true) // The node is not silent, and the broker would log each rejection.
		logger.Warn("RabbitMQ rejects the idle check, so this worker cannot detect a cut-off node", "error", err)
		return nil
	}
	if err != nil && ctx.Err() == nil {
		err = fmt.Errorf("%w: %w", errNodeCheck, err)
		s.abort(err)
	}
	return err
}

// removeAbsentBinding changes nothing, but Khepri needs the cluster's majority for it. A declaration
// would not do, because a cut-off node responds from its own state. No queue can be named
// amq.default, and these two names need only the permissions that a source has anyway.
func (s *session) removeAbsentBinding(queue string) error {
	channel, err := s.conn.Channel()
	if err != nil {
		return err
	}
	if err := channel.QueueUnbind("amq.default", "kvonce-check", queue, nil); err != nil {
		return err
	}
	return channel.Close()
}
