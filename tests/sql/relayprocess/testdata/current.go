package main

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/broker/sqlinboxtest/sqlitedriver"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

const sqliteDriver = sqlitedriver.Name

func attemptOf(ctx context.Context) (number int, age time.Duration) {
	attempt := sqloutbox.AttemptOf(ctx)
	return attempt.Number, attempt.Age
}

func declare(destination string) []sqloutbox.Option {
	if destination == "" {
		return nil
	}
	return []sqloutbox.Option{sqloutbox.WithDestination(destination)}
}
