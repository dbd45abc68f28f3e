package transport

import (
	"testing"

	"go.uber.org/goleak"
)

// TestMain fails the tests if any of them leaks a goroutine.
func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
