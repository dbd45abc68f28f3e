package httpapi

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
)

func TestSequencedBatchReplaysItsOriginalResponses(t *testing.T) {
	const route, body = "POST /v1/inbox/process-batch/c", `{"messages":[
		{"key":"debit","entity":"e","sequence":1,"txn":{"then":[{"increment":{"key":"n","by":-1,"min":0}}]}},
		{"key":"next","entity":"e","sequence":2},
		{"key":"credit","txn":{"then":[{"increment":{"key":"n"}}]}}]}`
	withClient(t, func(t *testing.T, _ *memcluster.Cluster, c httpClient) {
		c = c.registered("")
		first := c.want("200 final", c.write(1, route, body))
		require.Regexp(t, `"BELOW_MIN","outcome":"not_applied","action":"retry".*"NOT_RUN","outcome":"refused".*"ack"`, first)
		require.Equal(t, first, c.want("200 final replayed", c.write(1, route, body)))
		require.Regexp(t, `"processed".*"processed".*"status":"duplicate"`, c.want("200 final", c.write(2, route, body)))

		for messages, cause := range map[string]string{
			``: "at least one message", `{"key":"a"},{"key":""}`: "messages[1]: message_key", `{"key":"undefined"}`: "unset variable",
			`{"key":"a"},{}`: "messages[1] must have", strings.Repeat(`{"key":"a"},`, 1000) + `{"key":"a"}`: "limit of 1000",
		} {
			require.Contains(t, c.want("400 INVALID_ARGUMENT refused", c.write(3, route, `{"messages":[`+messages+`]}`)), cause)
		}
	})
}
