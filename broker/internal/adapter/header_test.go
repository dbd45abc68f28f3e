package adapter

import (
	"fmt"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
)

func TestCodeValueIgnoresTheCodesOfTheUsersErrors(t *testing.T) {
	lookup := &consume.Error{Code: consume.CodeNotFound}
	for want, reason := range map[string]error{
		"INVALID_ARGUMENT": fmt.Errorf("%w: %w", consume.ErrInvalid, lookup),
		"DEAD":             &consume.Error{Code: "DEAD", Cause: consume.ErrInvalid},
		"CONFLICT":         fmt.Errorf("process: %w", &consume.Error{Code: "CONFLICT", Cause: lookup}),
		"":                 io.EOF,
	} {
		require.Equal(t, want, CodeValue(reason))
	}
}
