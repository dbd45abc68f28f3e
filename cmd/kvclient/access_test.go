package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
)

// If "auth enable" gets no response, the command may still have taken effect. The token must
// therefore be printed, or the operator could be locked out.
func TestTokenIsPrintedWhenOutcomeIsUnknown(t *testing.T) {
	for outcome, printed := range map[client.Outcome]string{client.Unknown: "secret\n", client.NotApplied: ""} {
		var out, hint strings.Builder
		a := &app{stdout: &cli.Output{Writer: &out}, stderr: &hint, output: "plain"}
		err := a.showToken("secret", "root", "", client.Meta{}, &client.Error{Outcome: outcome})
		require.Equal(t, outcome, client.OutcomeOf(err))
		require.Equal(t, printed, out.String())
	}
}
