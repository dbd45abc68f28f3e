//go:build unix

package conformance

import (
	"strings"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

// testResolve runs the documented resolve command, and checks that a later delivery returns the
// result that the operator supplied.
func testResolve(e *env) {
	command := doctest.Blocks(e.T, "docs/operations/runbook.md", "resolve-json")[0].Text
	args := strings.Fields(strings.NewReplacer("billing", e.unique, "'", "").Replace(command))[1:]
	args = append(args, "--result", "charged") // Plain text replaces the documented JSON.
	e.once(e.unique, "invoice-1", shortLived, raising("raise", "the bank timed out")).failsWith(failure{Kind: "handler"})
	eventually(e.T, "the lease ends", func() bool { return e.cluster.message(e.T, e.unique, "invoice-1").LeaseMs == 0 })
	eventually(e.T, "the leader accepts the verdict", func() bool {
		_, err := e.cluster.tryKvclient(args...)
		return err == nil
	})
	e.once(e.unique, "invoice-1").returns("charged")
}
