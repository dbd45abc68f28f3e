package kvoncetest

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/parallel"
)

func TestMain(m *testing.M) {
	parallel.SetDefault(6) // The tests mostly wait.
	code := clustertest.Main(m)
	if err := findLeaks(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

// findLeaks allows goroutines more time to end than goleak does.
func findLeaks() error {
	for deadline := time.Now().Add(20 * time.Second); ; {
		err := goleak.Find(goleak.IgnoreTopFunction("github.com/hashicorp/raft.(*deferError).Error"),
			goleak.IgnoreTopFunction("github.com/kvonce/kvonce/internal/testkit/clustertest.OnSignal.func1"))
		if err == nil || time.Now().After(deadline) {
			return err
		}
	}
}

func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	return ctx
}

// failuresOf runs a test that is expected to fail, with its cleanup, and returns its errors.
func failuresOf(t *testing.T, test func(testing.TB)) string {
	r := &recorder{}
	t.Run("recorded", func(t *testing.T) {
		r.TB = t
		test(r)
	})
	return strings.Join(r.failures, "\n")
}

type recorder struct {
	testing.TB
	mu       sync.Mutex
	failures []string
}

func (r *recorder) Errorf(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failures = append(r.failures, fmt.Sprintf(format, args...))
}
