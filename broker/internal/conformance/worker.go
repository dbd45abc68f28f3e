package conformance

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"syscall"
	"testing"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/localcluster/clustertest"
)

// workerVariable names the environment variable that holds a workerConfig in JSON. Setting it turns
// the test binary into a worker.
const workerVariable = "KVONCE_CONFORMANCE_WORKER"

const (
	concurrency  = 8
	maxAttempts  = 3
	lease        = 6 * time.Second
	closeTimeout = 5 * time.Second
)

// workerConfig configures a worker process. The consumer has the same name as the queue.
type workerConfig struct {
	Endpoint     Endpoint
	Nodes        []string
	Token        string
	Downstream   string // URL
	External     bool
	ReadFirst    bool // append by calling Work.Get and then writing the key
	AckEarly     bool
	DrainTimeout time.Duration
}

// Main runs a package's tests and returns. In a worker process, it runs the worker and exits.
func Main(m *testing.M, connect Connect) {
	encoded := os.Getenv(workerVariable)
	if encoded == "" {
		runTests(m)
		return
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		log.Fatal("the test process has exited")
	}()
	var config workerConfig
	if err := json.Unmarshal([]byte(encoded), &config); err != nil {
		log.Fatal(err)
	}
	if err := config.run(connect); err != nil {
		log.Fatal(err)
	}
	os.Exit(0)
}

// runTests runs the tests and leaves it to the testing package to exit the process, so that
// TestMain can still stop its servers.
func runTests(m *testing.M) {
	if code := clustertest.Main(m); code != 0 && !flag.Parsed() {
		os.Exit(code) // setup failed before m.Run, so the testing package would report success
	}
}

func (c workerConfig) run(connect Connect) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, func() { emit(eventDraining, "") })
	source, disconnect, err := connect(context.Background(), c.Endpoint)
	if err != nil {
		return err
	}
	defer disconnect()
	kv, err := client.Open(ctx,
		client.WithEndpoints(c.Nodes...), client.WithToken(c.Token), client.WithLogger(slog.Default()))
	if err != nil {
		return err
	}
	if c.AckEarly {
		source = earlyAckSource{source}
	}
	return kv.Consumer(c.Endpoint.Queue, c.consumerOptions()...).Run(ctx, observedSource{source}, c.handle,
		client.WithConcurrency(concurrency), client.WithDrainTimeout(c.DrainTimeout))
}

func (c workerConfig) consumerOptions() []client.ConsumerOption {
	options := []client.ConsumerOption{
		client.WithMaxAttempts(maxAttempts),
		client.WithBackoff(100*time.Millisecond, time.Second),
		client.WithObserver(func(d client.Decision) { emit(d.Status, d.Key) }),
	}
	if c.External {
		options = append(options, client.WithExternal(24*time.Hour), client.WithLease(lease))
	}
	return options
}

// appliedKey is the key to which each of a consumer's transactions appends its message ID.
func appliedKey(consumer string) string { return "applied/" + consumer }

func (c workerConfig) handle(ctx context.Context, w *client.Work) ([]byte, error) {
	defer emit(eventHandled, w.Message.Key)
	id, key := messageID(w.Message.Key, w.Message.Body), appliedKey(c.Endpoint.Queue)
	query := url.Values{"id": {id}}
	if c.External {
		query.Set("idempotency-key", w.Grant.IdempotencyKey())
	}
	record, err := c.appendOp(ctx, w, key, id+"\n")
	if err != nil {
		return nil, err
	}
	r, err := post(ctx, c.Downstream+"?"+query.Encode())
	if err != nil {
		return nil, err
	}
	w.Txn.Then(record)
	switch r {
	case accept:
		return nil, nil
	case badTxn:
		w.Txn.Then(client.OpIncrement(key, 1)) // This increment fails, because the value is not a number.
		return nil, nil
	case reject:
		return nil, client.GiveUp(client.NotSent(errors.New("not a valid header value:\r\n\x00\xff")))
	case crash:
		panic("handler bug")
	}
	return nil, fmt.Errorf("downstream response: %s", r)
}

func (c workerConfig) appendOp(ctx context.Context, w *client.Work, key, line string) (client.Op, error) {
	if !c.ReadFirst {
		return client.OpAppend(key, []byte(line)), nil
	}
	current, err := w.Get(ctx, key)
	if errors.Is(err, client.ErrNotFound) {
		err = nil
	}
	return client.OpPut(key, []byte(string(current.Value)+line)), err
}

func post(ctx context.Context, target string) (response, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, target, nil)
	if err != nil {
		return "", err
	}
	reply, err := http.DefaultClient.Do(request)
	if err != nil {
		return "", err
	}
	body, err := io.ReadAll(reply.Body)
	return response(body), errors.Join(err, reply.Body.Close())
}
