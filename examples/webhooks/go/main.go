// Command go receives GitHub webhooks on POST /webhook and handles each delivery once, however many
// instances run. See docs/messages/webhooks.md.
//
// It reads WEBHOOK_SECRET, and optionally PORT, KVONCE_ENDPOINTS (gRPC addresses) and KVONCE_TOKEN.
package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
)

const (
	localNodes   = "127.0.0.1:4101,127.0.0.1:4102,127.0.0.1:4103"
	maxBodyBytes = 25 << 20 // GitHub's limit
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	secret := []byte(os.Getenv("WEBHOOK_SECRET"))
	if len(secret) == 0 {
		return errors.New("set WEBHOOK_SECRET to the webhook's secret")
	}
	options := []client.Option{client.WithEndpoints(cmp.Or(os.Getenv("KVONCE_ENDPOINTS"), localNodes))}
	if token := os.Getenv("KVONCE_TOKEN"); token != "" {
		options = append(options, client.WithToken(token))
	}
	c, err := client.Open(ctx, options...)
	if err != nil {
		return err
	}
	defer c.Close(context.Background())
	once := idempotent.New(c, "github", func(*http.Request) string { return idempotent.Anonymous })
	once.KeyFunc, once.FingerprintFunc, once.MaxRequest = deliveryID, rawBody, maxBodyBytes
	mux := http.NewServeMux() // gRPC adds debug routes to the default mux
	mux.Handle("POST /webhook", verifySignature(secret, once.Wrap(http.HandlerFunc(handle))))
	return serve(ctx, "127.0.0.1:"+cmp.Or(os.Getenv("PORT"), "8080"), mux)
}

func deliveryID(r *http.Request, _ []byte) (string, error) {
	return r.Header.Get("X-GitHub-Delivery"), nil
}

func rawBody(_ *http.Request, body []byte) ([]byte, error) { return body, nil }

// handle performs the side effect. It also responds with 200 to an event that it ignores, because a
// 4xx status counts as a failed delivery.
func handle(_ http.ResponseWriter, r *http.Request) {
	fmt.Println("handled", r.Header.Get("X-GitHub-Delivery"))
}

// verifySignature must run before deduplication, or a forged request could claim a delivery ID.
func verifySignature(secret []byte, next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBodyBytes))
		if err != nil {
			http.Error(w, "cannot read the body: "+err.Error(), http.StatusBadRequest)
			return
		}
		mac := hmac.New(sha256.New, secret)
		mac.Write(body)
		expected := "sha256=" + hex.EncodeToString(mac.Sum(nil))
		if !hmac.Equal([]byte(expected), []byte(r.Header.Get("X-Hub-Signature-256"))) {
			http.Error(w, "invalid signature", http.StatusUnauthorized)
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		next.ServeHTTP(w, r)
	}
}

// serve lets running handlers finish when ctx is done. An interrupted one would become uncertain.
func serve(ctx context.Context, address string, handler http.Handler) error {
	server := &http.Server{Addr: address, Handler: handler, ReadTimeout: 10 * time.Second}
	failed := make(chan error, 1)
	go func() { failed <- server.ListenAndServe() }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		return server.Shutdown(context.Background())
	}
}
