package transport

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/kvonce/kvonce/internal/testkit/parallel"
)

// TestMain fails the tests if any of them leaks a goroutine.
func TestMain(m *testing.M) {
	parallel.SetDefault(10)
	goleak.VerifyTestMain(m)
}
