package convert

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestOnlyTheTextsOf0110MakeAnInvalidArgumentAnUnknownCommand(t *testing.T) {
	for text, want := range map[string]consume.Code{
		"then_ops[0] is of an unknown kind":                      "UNKNOWN_COMMAND",
		"messages[1]: compare.relation is of an unknown kind":    "UNKNOWN_COMMAND",
		"read is missing or of an unknown kind":                  "UNKNOWN_COMMAND",
		"request: kind is missing or not supported by this node": "UNKNOWN_COMMAND",
		"compare.relation is 6, must be 1 to 4":                  "INVALID_ARGUMENT",
		"then_ops[0] is missing":                                 "INVALID_ARGUMENT",
	} {
		response := &kvoncev1.Response{Code: kvoncev1.Code_INVALID_ARGUMENT, Message: text}
		require.Equal(t, want, Error("txn", "n1", response, consume.NotApplied).Code, text)
	}
}
