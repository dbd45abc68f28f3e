package httpapi

import (
	"encoding/json"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
)

func TestClientListIsPaginated(t *testing.T) {
	memcluster.Run(t, 1, nil, func(t *testing.T, c *memcluster.Cluster) {
		leader := c.Leader()
		for _, name := range []string{"a", "b", "c"} {
			memcluster.Register(t, leader, name, 0)
		}
		ids, pages := map[string]bool{}, 0
		for next := "/v1/clients?limit=2"; next != ""; pages++ {
			var page struct {
				Clients []struct{ ID string }
				Next    string
			}
			require.NoError(t, json.Unmarshal(mustServe(t, leader.Service, http.MethodGet, next, ""), &page))
			for _, client := range page.Clients {
				require.NotContains(t, ids, client.ID)
				ids[client.ID] = true
			}
			next = page.Next
		}
		require.Len(t, ids, 3)
		require.Equal(t, 2, pages)
	})
}
