package client

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNestedErrorsShowOneOutcome(t *testing.T) {
	inner := handlerFailed(NotApplied, fmt.Errorf("stock: %w", keyEmpty("get")), nil)
	text := handlerFailed(Unknown, NotSent(inner), invalidOption("abandon", "denied")).Error()
	require.Equal(t, 1, strings.Count(text, "(outcome"), text)
	require.Regexp(t, `stock: get: KEY_EMPTY.*denied \(outcome unknown\)$`, text)
}
