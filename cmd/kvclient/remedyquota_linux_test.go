package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

// large is a value of which a quota of 1 MiB holds only a few.
var large = strings.Repeat("v", 60<<10)

// fill calls add with rising numbers until it reports an error that names the code and the quota.
// It returns the number that was rejected.
func (s *site) fill(code, quota string, add func(i int) (response string)) int {
	s.t.Helper()
	for i := range 100 {
		if response := add(i); strings.Contains(response, s.documented(code)) {
			require.Contains(s.t, response, quota)
			return i
		}
	}
	require.FailNow(s.t, quota+" is never exceeded")
	return 0
}

func (h *host) post(path, body string, headers ...string) string {
	_, response := send(&http.Client{Timeout: clustertest.ReadyTimeout}, http.MethodPost, "http://"+h.http+path, body, headers...)
	return response
}

// fillConsumer processes messages with large results until a quota is exceeded. It returns a
// function that waits until the rejected message is accepted.
func (h *host) fillConsumer(quota string) (awaitAccepted func()) {
	body := `{"result":"` + large + `"}`
	path := func(i int) string { return fmt.Sprint("/v1/inbox/process/payments/", i) }
	rejected := h.fill("INBOX_FULL", quota, func(i int) string { return h.post(path(i), body) })
	return func() { h.responds(http.StatusOK, `"processed"`, http.MethodPost, path(rejected), body) }
}

// fillDeadLetters gives up messages with large bodies until a quota is exceeded.
func (h *host) fillDeadLetters(quota string) {
	h.fill("INBOX_FULL", quota, func(i int) string {
		// Separate consumers exhaust the whole quota, and not only one consumer's share of it.
		message := fmt.Sprintf("c%d/m", i)
		response := h.post("/v1/inbox/begin/"+message, `{"owner":"a","body":"`+large+`"}`)
		var grant struct{ Fence json.Number }
		require.NoError(h.t, json.Unmarshal([]byte(response), &grant), response)
		if grant.Fence == "" {
			return response
		}
		return h.post("/v1/inbox/abandon/"+message, fmt.Sprintf(`{"fence":%s,"give_up":true,"body":%q}`, grant.Fence, large))
	})
}

func (s *site) open(options ...client.Option) (context.Context, *client.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), clustertest.ReadyTimeout)
	c, err := client.Open(ctx, append(options, client.WithEndpoints(s.endpoints...))...)
	require.NoError(s.t, err)
	s.t.Cleanup(func() {
		defer cancel()
		require.NoError(s.t, c.Close(ctx))
	})
	return ctx, c
}

func TestQuotaRemedies(t *testing.T) {
	cases := map[string]func(*testing.T, *site){
		"key_space_bytes": func(_ *testing.T, s *site) {
			s.cluster(1, "--setting=key_space_bytes=1MiB")
			fill := func() {
				s.fill("KEY_SPACE_FULL", "key_space_bytes", func(i int) string { return s.try(fmt.Sprint("put k", i, " ", large)).stderr })
			}
			fill()
			s.fails(exitLimit, "KEY_SPACE_FULL", "put more "+large)
			s.works("get k0")
			s.works("delete k0")
			s.works("put more " + large)
			fill()
			s.works("settings set key_space_bytes=2MiB")
			s.works("put k0 " + large)
		},
		"inbox_memory_bytes": func(_ *testing.T, s *site) {
			h := s.cluster(1, "--setting=inbox_memory_bytes=1MiB")[0]
			h.fillDeadLetters("inbox_memory_bytes")
			s.works("inbox discard c0 m")
			s.works("inbox discard c1 m")
			grant := h.responds(http.StatusOK, "fence", http.MethodPost, "/v1/inbox/begin/new/m", `{"owner":"a","body":"`+large+`"}`)
			var fence struct{ Fence json.Number }
			require.NoError(s.t, json.Unmarshal([]byte(grant), &fence))
			h.responds(http.StatusOK, "dead", http.MethodPost, "/v1/inbox/abandon/new/m",
				fmt.Sprintf(`{"fence":%s,"give_up":true,"body":%q}`, fence.Fence, large))
		},
		"inbox_bytes": func(_ *testing.T, s *site) {
			h := s.cluster(1, "--setting=inbox_bytes=1MiB")[0]
			awaitAccepted := h.fillConsumer("inbox_bytes")
			s.works("inbox consumer payments --result-retention 1s")
			awaitAccepted()
		},
		"inbox_records": func(_ *testing.T, s *site) {
			h := s.cluster(1, "--setting=inbox_records=3")[0]
			awaitAccepted := h.fillConsumer("inbox_records")
			s.works("settings set inbox_records=100")
			awaitAccepted()
		},
		"ephemeral_keys_per_client": func(t *testing.T, s *site) {
			s.cluster(1, "--setting=ephemeral_keys_per_client=2")
			ctx, c := s.open()
			put := func(i int) string {
				_, err := c.Put(ctx, fmt.Sprint(i), nil, client.Ephemeral())
				return fmt.Sprint(err)
			}
			rejected := s.fill("EPHEMERAL_FULL", "ephemeral_keys_per_client", put)
			s.works("delete 0")
			require.Equal(t, "<nil>", put(rejected))

			var held []*client.Lock
			lock := func(i int) string {
				l, err := c.Lock(ctx, fmt.Sprint("lock", i))
				held = append(held, l)
				return fmt.Sprint(err)
			}
			rejected = s.fill("EPHEMERAL_FULL", "ephemeral_keys_per_client", lock)
			require.NoError(t, held[0].Unlock(ctx))
			require.Equal(t, "<nil>", lock(rejected))
		},
		"client_answer_bytes": testAnswerQuota,
	}
	for quota, limit := range map[string]string{"inbox_consumer_records": "3", "inbox_consumer_bytes": "256KiB"} {
		cases[quota] = func(_ *testing.T, s *site) {
			h := s.cluster(1, "--setting="+quota+"="+limit)[0]
			awaitAccepted := h.fillConsumer(quota)
			h.responds(http.StatusOK, `"processed"`, http.MethodPost, "/v1/inbox/process/mail/1", "{}")
			s.works("inbox consumer payments --retention 1s")
			awaitAccepted()
		}
	}
	testRemedies(t, cases)
}

func testAnswerQuota(t *testing.T, s *site) {
	const writes = 16
	s.cluster(1, "--setting=client_answer_bytes=64KiB")
	ctx, c := s.open(client.WithName("greedy"))
	swap := func(ctx context.Context) error {
		_, err := c.Put(ctx, "k", []byte(large), client.ReturnPrevious())
		return err
	}
	// The client retries until its deadline, so the error appears only if that is short.
	s.fill("ANSWERS_FULL", "65536 bytes", func(i int) string {
		short, cancel := context.WithTimeout(ctx, time.Duration(i+1)*50*time.Millisecond)
		defer cancel()
		errs := make([]error, writes)
		var wg sync.WaitGroup
		for j := range errs {
			wg.Go(func() { errs[j] = swap(short) })
		}
		wg.Wait()
		return fmt.Sprint(errs)
	})
	require.Contains(t, s.works("clients"), "greedy")
	for range writes {
		require.NoError(t, swap(ctx))
	}
}
