package node

import (
	"context"
	"flag"
	"os"
	"testing"
)

// defaultParallelism is the number of tests that run concurrently. They spend most of their time
// waiting for elections and leases.
const defaultParallelism = "10"

func TestMain(m *testing.M) {
	flag.Parse()
	given := false
	flag.Visit(func(f *flag.Flag) { given = given || f.Name == "test.parallel" })
	if !given {
		if err := flag.Set("test.parallel", defaultParallelism); err != nil {
			panic(err)
		}
	}
	os.Exit(m.Run())
}

// testContext returns a context with a timeout far longer than any request should take.
func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}
