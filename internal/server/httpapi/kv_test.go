package httpapi

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
)

// withStore runs a test with a function that sends a request to a follower, with an optional
// Idempotency-Key.
func withStore(t *testing.T, test func(t *testing.T, c httpClient, send func(route, key string) *httptest.ResponseRecorder)) {
	memcluster.Run(t, 3, nil, func(t *testing.T, cluster *memcluster.Cluster) {
		c := newHTTPClient(t, handlerOf(cluster.Others(cluster.Leader())[0].Service))
		test(t, c, func(route, key string) *httptest.ResponseRecorder {
			method, target, _ := strings.Cut(route, " ")
			w, r := httptest.NewRecorder(), httptest.NewRequest(method, target, nil)
			if key != "" {
				r.Header.Set("Idempotency-Key", key)
			}
			c.node.ServeHTTP(w, r)
			return w
		})
	})
}

func TestKeepTTLAndRefresh(t *testing.T) {
	withStore(t, func(t *testing.T, c httpClient, send func(route, key string) *httptest.ResponseRecorder) {
		requireKey := func(tag string, ttl time.Duration) {
			t.Helper()
			h := send("GET /v1/kv/s", "").Header()
			ms, err := strconv.Atoi(h.Get("Kvonce-Ttl-Ms"))
			require.NoError(t, err)
			require.InDelta(t, ttl.Milliseconds(), ms, 2000)
			require.Equal(t, tag, h.Get("ETag"))
		}
		c.want("404 NOT_FOUND not_applied", send("PUT /v1/kv/s?keep_ttl", "early"))
		c.want("404 NOT_FOUND not_applied", send("POST /v1/refresh/s?ttl=1h", "early"))
		c.want("201 final", send("PUT /v1/kv/s?ttl=1m", ""))
		c.want("404 NOT_FOUND not_applied replayed", send("PUT /v1/kv/s?keep_ttl", "early"))
		c.want("404 NOT_FOUND not_applied replayed", send("POST /v1/refresh/s?ttl=1h", "early"))
		c.want("400 INVALID_ARGUMENT not_applied", send("PUT /v1/kv/s?keep_ttl&ttl=1s", ""))
		c.want("400 INVALID_ARGUMENT not_applied", send("PUT /v1/kv/s?keep_ttl&ephemeral", ""))
		c.want("204 final", send("PUT /v1/kv/s?keep_ttl", ""))
		requireKey(`"2"`, time.Minute)

		c.want("204", send("POST /v1/refresh/s?ttl=30s", "renew"))
		time.Sleep(10 * time.Second)
		c.want("204 replayed", send("POST /v1/refresh/s?ttl=30s", "renew"))
		requireKey(`"2"`, 20*time.Second)

		c = c.registered("")
		c.want("204 final", c.write(1, "POST /v1/refresh/s?ttl=1h", ""))
		c.want("404 NOT_FOUND not_applied final", c.write(2, "POST /v1/refresh/missing?ttl=1h", ""))
		requireKey(`"2"`, time.Hour)

		c.want("201 final", c.write(3, "PUT /v1/kv/owned?ephemeral", ""))
		require.Contains(t, send("POST /v1/refresh/owned?ttl=1h", "owned").Body.String(), "invalid field: an ephemeral key")
	})
}

func TestListBoundsAndDirection(t *testing.T) {
	withStore(t, func(t *testing.T, _ httpClient, send func(route, key string) *httptest.ResponseRecorder) {
		for _, key := range []string{"a", "b1", "b2", "b3", "c"} {
			require.Equal(t, http.StatusCreated, send("PUT /v1/kv/"+key, "").Code)
		}
		for query, want := range map[string]string{
			"reverse":                 "c b3 b2 b1 a",
			"reverse&prefix=b":        "b3 b2 b1",
			"reverse&prefix=b&end=z":  "b3 b2 b1",
			"reverse&start=b1&end=c":  "b3 b2 b1",
			"reverse=false&end=b3":    "a b1 b2",
			"prefix=b&start=a&end=b3": "b1 b2",
			"reverse&prefix=b&end=a":  "",
		} {
			var keys []string
			for next := "/v1/kv?limit=2&" + query; next != ""; {
				var page struct {
					Keys []struct{ Key string }
					Next string
				}
				w := send("GET "+next, "")
				require.Equal(t, http.StatusOK, w.Code, query)
				require.NoError(t, json.Unmarshal(w.Body.Bytes(), &page))
				for _, kv := range page.Keys {
					keys = append(keys, kv.Key)
				}
				next = page.Next
			}
			require.Equal(t, want, strings.Join(keys, " "), query)
		}
	})
}
