package httpapi

import (
	"encoding/json"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
)

func TestConsumerCountsSurviveSnapshotAndRestart(t *testing.T) {
	memcluster.Run(t, 1, nil, func(t *testing.T, c *memcluster.Cluster) {
		leader := c.Leader()
		post := func(path, body string) { mustServe(t, leader.Service, http.MethodPost, "/v1/inbox/"+path, body) }
		post("process/mail/done", "{}")
		post("process/other/done", "{}")
		post("begin/mail/rejected", `{"owner":"w"}`)
		post("abandon/mail/rejected", `{"fence":1,"give_up":true}`)
		post("begin/mail/failed", `{"owner":"w"}`)
		post("abandon/mail/failed", `{"fence":2}`)
		post("begin/mail/a", `{"owner":"w"}`)
		post("begin/mail/b", `{"owner":"w"}`)

		for range 2 {
			var consumer struct{ Counts map[string]int }
			body := mustServe(t, c.Leader().Service, http.MethodGet, "/v1/inbox/consumer/mail", "")
			require.NoError(t, json.Unmarshal(body, &consumer))
			require.Positive(t, consumer.Counts["bytes"])
			delete(consumer.Counts, "bytes")
			require.Equal(t, map[string]int{"records": 5, "in_progress": 2, "released": 1, "uncertain": 0, "stopped": 0, "dead_letters": 1},
				consumer.Counts)
			c.SnapshotAll(leader)
			c.Restart(leader)
		}
	})
}
