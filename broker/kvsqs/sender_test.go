package kvsqs

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqloutbox"
)

const sendLatency = 10 * time.Millisecond

type traceKey struct{}

// sendServer is an in-memory HTTP client that accepts messages. It fails the entry of the body
// "rejected", omits that of "omitted", and fails any request that has "invalid" or "throttled".
// A request with only the body "slow" takes 20 times as long as the others.
type sendServer struct {
	t       *testing.T
	publish sqloutbox.Publisher
	latency time.Duration
	active  atomic.Int64 // requests in flight
	traced  atomic.Int64 // requests whose context has a traceKey

	mu       sync.Mutex
	requests int
	stored   map[string][]string // the bodies in each queue
}

func withSendServer(t *testing.T, test func(*testing.T, *sendServer)) {
	synctest.Test(t, func(t *testing.T) {
		s := &sendServer{t: t, latency: sendLatency, stored: map[string][]string{}}
		s.publish = NewPublisher(sqs.New(sqs.Options{
			Region: "us-east-1", BaseEndpoint: aws.String("http://127.0.0.1"), HTTPClient: s,
			Credentials: aws.AnonymousCredentials{}, Retryer: aws.NopRetryer{},
		}), "account")
		test(t, s)
	})
}

func (s *sendServer) Do(r *http.Request) (*http.Response, error) {
	var input struct {
		types.SendMessageBatchRequestEntry
		QueueURL string
		Entries  []types.SendMessageBatchRequestEntry
	}
	assert.NoError(s.t, json.NewDecoder(r.Body).Decode(&input))
	if input.MessageBody != nil {
		input.Entries = append(input.Entries, input.SendMessageBatchRequestEntry)
	}
	s.active.Add(1)
	defer s.active.Add(-1)
	if r.Context().Value(traceKey{}) != nil {
		s.traced.Add(1)
	}
	latency := s.latency
	if aws.ToString(input.MessageBody) == "slow" {
		latency *= 20
	}
	select {
	case <-time.After(latency):
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
	w := httptest.NewRecorder()
	response := s.store(strings.TrimPrefix(input.QueueURL, "account/"), input.Entries)
	if response["__type"] != nil {
		w.WriteHeader(http.StatusBadRequest)
	}
	assert.NoError(s.t, json.NewEncoder(w).Encode(response))
	return w.Result(), nil
}

func (s *sendServer) store(queue string, entries []types.SendMessageBatchRequestEntry) map[string]any {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests++
	size := 0
	for _, e := range entries {
		size += messageSize(&sqs.SendMessageInput{MessageBody: e.MessageBody, MessageAttributes: e.MessageAttributes})
		assert.Contains(s.t, e.MessageAttributes, sqloutbox.KeyHeader)
		assert.Equal(s.t, strings.HasSuffix(queue, ".fifo"), e.MessageGroupId != nil && e.MessageDeduplicationId != nil)
		codes := map[string]string{"invalid": "InvalidParameterValue", "throttled": "RequestThrottled"}
		if code := codes[*e.MessageBody]; code != "" {
			return map[string]any{"__type": "com.amazonaws.sqs#" + code}
		}
	}
	assert.LessOrEqual(s.t, len(entries), 10)
	assert.True(s.t, len(entries) == 1 || size <= 256<<10, "a batch has %d bytes", size)
	var successful, failed []map[string]any
	for _, e := range entries {
		switch *e.MessageBody {
		case "rejected":
			failed = append(failed, map[string]any{"Id": e.Id, "Code": "InvalidMessageContents", "SenderFault": true})
		case "omitted":
		default:
			s.stored[queue] = append(s.stored[queue], *e.MessageBody)
			successful = append(successful, map[string]any{"Id": e.Id, "MessageId": "id"})
		}
	}
	return map[string]any{"MessageId": "id", "Successful": successful, "Failed": failed}
}

func (s *sendServer) send(ctx context.Context, queue, body string) error {
	return s.publish(ctx, sqloutbox.Event{Key: "k", Topic: queue, Body: []byte(body)})
}

// sendBehindAnother publishes bodies right after a first event, so that they form batches.
func (s *sendServer) sendBehindAnother(queue string, bodies ...string) []error {
	var sending sync.WaitGroup
	sending.Go(func() { assert.NoError(s.t, s.send(s.t.Context(), queue, "first")) })
	results := make([]error, len(bodies))
	for i, body := range bodies {
		synctest.Wait()
		sending.Go(func() { results[i] = s.send(s.t.Context(), queue, body) })
	}
	sending.Wait()
	return results
}

// sendInRounds publishes like a relay with busy order keys, and returns the time that it took.
func (s *sendServer) sendInRounds(ctx context.Context, queue string, keys, rounds int) time.Duration {
	start := time.Now()
	var sending sync.WaitGroup
	for key := range keys {
		sending.Go(func() {
			time.Sleep(s.latency * time.Duration(key) / time.Duration(keys))
			for range rounds {
				assert.NoError(s.t, s.send(ctx, queue, "body"))
			}
		})
	}
	sending.Wait()
	return time.Since(start)
}

func TestEachOrderKeySendsOneEventPerRoundTrip(t *testing.T) {
	for _, queue := range []string{"standard", "q.fifo"} {
		for _, keys := range []int{2, 6, 12} {
			withSendServer(t, func(t *testing.T, s *sendServer) {
				s.latency = 50 * time.Millisecond
				elapsed := s.sendInRounds(t.Context(), queue, keys, 10)
				assert.Less(t, elapsed, 12*s.latency, "%d keys on %s", keys, queue)
			})
		}
	}
}

func TestBusyFIFOQueueSharesRequests(t *testing.T) {
	for _, latency := range []time.Duration{time.Millisecond, sendLatency} {
		withSendServer(t, func(t *testing.T, s *sendServer) {
			s.latency = latency
			s.sendInRounds(t.Context(), "q.fifo", 100, 5)
			assert.Len(t, s.stored["q.fifo"], 500)
			assert.Less(t, s.requests, 60, latency)
		})
	}
}

func TestFewOrderKeysStayWithinTheFIFOQuota(t *testing.T) {
	withSendServer(t, func(t *testing.T, s *sendServer) {
		s.latency = 2 * time.Millisecond
		elapsed := s.sendInRounds(t.Context(), "q.fifo", 4, 20)
		require.LessOrEqual(t, float64(s.requests)/elapsed.Seconds(), 300.0)
	})
}

func TestBatchRequestLastsAsLongAsItsCallers(t *testing.T) {
	t.Run("long timeout", func(t *testing.T) {
		withSendServer(t, func(t *testing.T, s *sendServer) {
			s.latency = 15 * time.Second
			require.Equal(t, make([]error, 2), s.sendBehindAnother("q.fifo", "a", "b"))
		})
	})
	t.Run("short timeout", func(t *testing.T) {
		withSendServer(t, func(t *testing.T, s *sendServer) {
			s.latency = 5 * time.Second
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			for range 3 {
				go func() { assert.ErrorIs(t, s.send(ctx, "q.fifo", "body"), context.DeadlineExceeded) }()
			}
			time.Sleep(2 * time.Second)
			assert.Zero(t, s.active.Load())
			time.Sleep(s.latency)
		})
	})
}

func TestBatchRequestKeepsContextValues(t *testing.T) {
	withSendServer(t, func(t *testing.T, s *sendServer) {
		s.sendInRounds(context.WithValue(t.Context(), traceKey{}, "trace"), "q.fifo", 20, 1)
		require.Less(t, s.requests, 20)
		require.EqualValues(t, s.requests, s.traced.Load())
	})
}

func TestEventOfRejectedBatchDoesNotWaitForTheOthers(t *testing.T) {
	withSendServer(t, func(t *testing.T, s *sendServer) {
		var sending sync.WaitGroup
		for _, body := range []string{"first", "invalid", "slow"} {
			sending.Go(func() { assert.Equal(t, body == "invalid", s.send(t.Context(), "q.fifo", body) != nil) })
			synctest.Wait()
		}
		start := time.Now()
		assert.NoError(t, s.send(t.Context(), "q.fifo", "fast"))
		assert.Less(t, time.Since(start), 4*sendLatency)
		sending.Wait()
	})
}

func TestPublisherSendsBatchesToEachFIFOQueue(t *testing.T) {
	withSendServer(t, func(t *testing.T, s *sendServer) {
		var sending sync.WaitGroup
		want := map[string][]string{}
		for i := range 300 {
			queue, body := []string{"a.fifo", "b.fifo", "standard"}[i%3], fmt.Sprint(i)
			want[queue] = append(want[queue], body)
			sending.Go(func() { assert.NoError(t, s.send(t.Context(), queue, body)) })
		}
		sending.Wait()
		for queue, bodies := range want {
			require.ElementsMatch(t, bodies, s.stored[queue])
		}
		require.Equal(t, 11+11+100, s.requests)
	})
}

func TestLoneEventDoesNotWait(t *testing.T) {
	withSendServer(t, func(t *testing.T, s *sendServer) {
		start := time.Now()
		for range 3 {
			require.NoError(t, s.send(t.Context(), "q.fifo", "body"))
		}
		require.Equal(t, 3*sendLatency, time.Since(start))
	})
}

func TestBatchesRespectTheSizeLimit(t *testing.T) {
	withSendServer(t, func(t *testing.T, s *sendServer) {
		bodies := append(slices.Repeat([]string{strings.Repeat("x", 100<<10)}, 6), strings.Repeat("x", 300<<10))
		require.Equal(t, make([]error, 7), s.sendBehindAnother("q.fifo", bodies...))
		require.Len(t, s.stored["q.fifo"], 8)
		require.Equal(t, 5, s.requests)
	})
}

func TestBadEntryFailsOnlyItsEvent(t *testing.T) {
	for body, want := range map[string]string{
		"rejected": "InvalidMessageContents", "omitted": "no message ID", "invalid": "InvalidParameterValue",
	} {
		withSendServer(t, func(t *testing.T, s *sendServer) {
			results := s.sendBehindAnother("q.fifo", "a", body, "b")
			require.ErrorContains(t, results[1], want)
			require.Equal(t, []error{nil, nil}, []error{results[0], results[2]})
			require.ElementsMatch(t, []string{"first", "a", "b"}, s.stored["q.fifo"])
		})
	}
}

func TestThrottledBatchIsNotSplit(t *testing.T) {
	withSendServer(t, func(t *testing.T, s *sendServer) {
		for _, err := range s.sendBehindAnother("q.fifo", "a", "throttled", "b") {
			require.ErrorContains(t, err, "RequestThrottled")
		}
		require.Equal(t, 2, s.requests)
	})
}

func TestCallerThatTimesOutDoesNotFailItsBatch(t *testing.T) {
	withSendServer(t, func(t *testing.T, s *sendServer) {
		var sending sync.WaitGroup
		for _, timeout := range []time.Duration{time.Minute, sendLatency, time.Minute} {
			sending.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				if err := s.send(ctx, "q.fifo", "body"); timeout == time.Minute {
					assert.NoError(t, err)
				} else {
					assert.ErrorContains(t, err, "throttling")
				}
			})
			synctest.Wait()
		}
		sending.Wait()
		require.Equal(t, 2, s.requests)
	})
}
