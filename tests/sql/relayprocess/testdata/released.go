package main

import (
	"context"
	"time"

	_ "github.com/mattn/go-sqlite3"

	"github.com/kvonce/kvonce/client/sqloutbox"
)

// The module of every release requires this driver.
const sqliteDriver = "sqlite3"

// 0.5.0 has neither attempts nor destinations.

func attemptOf(context.Context) (number int, age time.Duration) { return 0, 0 }

func declare(string) []sqloutbox.Option { return nil }
