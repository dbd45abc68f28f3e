package engine

import (
	"testing"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

func TestManualShowsTheTestedRecallExample(t *testing.T) {
	doctest.Excerpts(t, "docs/store/go-client.md", "examples/ordernumber/main.go", "client/example_journal_test.go")
}
