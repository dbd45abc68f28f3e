// Command endpoint serves POST /charges, and runs its handler once for each Idempotency-Key, however
// many instances run. See docs/messages/cluster-middleware.md.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
)

func main() {
	ctx := context.Background()
	nodes := cmp.Or(os.Getenv("KVONCE_ENDPOINTS"), "127.0.0.1:4101,127.0.0.1:4102,127.0.0.1:4103")
	c, err := client.Open(ctx, client.WithEndpoints(nodes))
	if err != nil {
		log.Fatal(err)
	}
	defer func() {
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		c.Close(ctx)
	}()

	keys := idempotent.New(c, "orders", userOf) // use the same name on all instances

	mux := http.NewServeMux() // gRPC adds debug routes to the default mux
	mux.Handle("POST /charges", authenticate(validate(keys.Wrap(http.HandlerFunc(charge)))))

	stopping, stop := signal.NotifyContext(ctx, syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	address := cmp.Or(os.Getenv("LISTEN"), "127.0.0.1:8080")
	server := &http.Server{Addr: address, Handler: mux, ReadTimeout: 10 * time.Second}
	go func() {
		if err := server.ListenAndServe(); err != http.ErrServerClosed {
			log.Fatal(err)
		}
	}()
	<-stopping.Done()
	if err := server.Shutdown(ctx); err != nil { // lets running handlers finish
		log.Print(err)
	}
}

type userKey struct{}

// authenticate stands for your own authentication, which must run outside Wrap.
func authenticate(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		user, password, _ := r.BasicAuth()
		if user != "ada" || password != "secret" {
			http.Error(w, "unauthorized", http.StatusUnauthorized)
			return
		}
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), userKey{}, user)))
	})
}

// userOf returns the user that authenticate has verified.
func userOf(r *http.Request) string {
	user, _ := r.Context().Value(userKey{}).(string)
	return user
}

// validate runs outside Wrap, so a corrected request can keep its key.
func validate(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Body = http.MaxBytesReader(w, r.Body, 1<<20)
		if amount, err := strconv.Atoi(r.FormValue("amount")); err != nil || amount <= 0 {
			http.Error(w, "amount must be a positive integer", http.StatusBadRequest)
			return
		}
		next.ServeHTTP(w, r)
	})
}

func charge(w http.ResponseWriter, r *http.Request) {
	// The file stands for a connection to a payment provider.
	provider, err := os.OpenFile("charges.txt", os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		idempotent.NothingDone(r.Context()) // Nothing was sent, so a retry may run the handler.
		http.Error(w, "the provider is unreachable", http.StatusServiceUnavailable)
		return
	}
	defer provider.Close()
	key := idempotent.Key(r.Context())
	fmt.Println("charging", key)
	if _, err := fmt.Fprintln(provider, key, r.FormValue("amount")); err != nil {
		// The charge may have arrived, so the request must become uncertain.
		http.Error(w, "the charge was not confirmed", http.StatusBadGateway)
		return
	}
	time.Sleep(time.Second) // stands for the provider's response time
	w.WriteHeader(http.StatusCreated)
	fmt.Fprint(w, "charged")
}
