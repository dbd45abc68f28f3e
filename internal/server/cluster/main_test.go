package cluster

import (
	"os"
	"testing"

	"github.com/kvonce/kvonce/internal/testkit/parallel"
)

func TestMain(m *testing.M) {
	parallel.SetDefault(10)
	os.Exit(m.Run())
}
