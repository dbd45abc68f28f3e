package node

import (
	"context"
	"os"
	"testing"

	"github.com/kvonce/kvonce/internal/testkit/parallel"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestMain(m *testing.M) {
	// The tests spend most of their time waiting for elections and leases. The slow ones also put
	// their nodes under load, so fewer of them run at once.
	if os.Getenv(slow.Variable) == "" {
		parallel.SetDefault(16)
	} else {
		parallel.SetDefault(10)
	}
	os.Exit(m.Run())
}

// testContext returns a context whose timeout far exceeds the expected duration of any request.
func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}
