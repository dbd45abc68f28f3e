package main

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/client/sqloutbox"
)

// 0.5.0 has neither attempts nor destinations.

func attemptOf(context.Context) (number int, age time.Duration) { return 0, 0 }

func declare(string) []sqloutbox.Option { return nil }
