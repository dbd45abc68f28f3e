package conformance

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

// The cases run these blocks only in slow tests, so check quickly that they can adapt them.
func TestRunbooksUseTheDocumentedConsumer(t *testing.T) {
	for _, marker := range []string{"retry-all", "find-stuck", "stop-message", "reject-message", "find-crash"} {
		for _, command := range doctest.Commands(t, runbookPage, marker) {
			require.Regexp(t, `^kvclient inbox \S+ `+documentedConsumer+` `, command)
		}
	}
}
