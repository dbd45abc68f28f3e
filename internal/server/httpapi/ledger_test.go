package httpapi

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
)

func TestPutNextReturnsOnlyKeysThatExist(t *testing.T) {
	const entry = `[{"put_next":{"prefix":"log/","value":"v"}}]`
	withClient(t, func(t *testing.T, cluster *memcluster.Cluster, c httpClient) {
		cluster.WaitRecords()
		c = c.registered("")
		require.Regexp(t, `"key":"log/.{26}"`, c.want("200 final", c.write(1, "POST /v1/txn", `{"then":`+entry+`}`)))

		undone := `{"txn":{"compare":[{"key":"n","op":">=","number":1}],"else":` + entry + `}}`
		rejection := c.want("412 COMPARE_FAILED not_applied final", c.write(2, "POST /v1/inbox/process/c/m", undone))
		require.NotContains(t, rejection, "log/")
	})
}

func TestFailureReportsItsKeyInAField(t *testing.T) {
	const text, binary = `{"then":[{"increment":{"key":"secret","by":-1,"min":0}}]}`,
		`{"then":[{"increment":{"key_base64":"/w==","by":-1,"min":0}}]}`
	withClient(t, func(t *testing.T, cluster *memcluster.Cluster, c httpClient) {
		cluster.WaitRecords()
		c = c.registered("")
		single := c.want("409 BELOW_MIN not_applied final", c.write(1, "POST /v1/txn", text))
		require.Contains(t, single, `"key":"secret"`)
		require.NotRegexp(t, `"detail":"[^"]*secret`, single)

		batch := `{"messages":[{"key":"a","txn":` + text + `},{"key":"b","txn":` + binary + `}]}`
		require.Regexp(t, `"key":"secret".*"key_base64":"/w=="`, c.want("200 final", c.write(2, "POST /v1/inbox/process-batch/c", batch)))
	})
}
