package engine_test

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/kvonce/kvonce/internal/testkit/parallel"
)

func TestMain(m *testing.M) {
	parallel.SetDefault(10)
	goleak.VerifyTestMain(m)
}
