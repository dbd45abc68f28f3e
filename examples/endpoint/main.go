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

	keys := idempotent.Middleware{
		Client:         c,
		Service:        "orders", // the same on all instances
		Principal:      userOf,
		StrictRefusals: true,
		NoOlderProcess: true,
	}
	mux := http.NewServeMux() // gRPC adds debug routes to the default mux
	mux.Handle("POST /charges", keys.Wrap(http.HandlerFunc(charge)))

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

// Replace this with the ID of the authenticated user.
func userOf(*http.Request) string { return "ada" }

func charge(w http.ResponseWriter, r *http.Request) {
	fmt.Println("charging", idempotent.Key(r.Context()))
	time.Sleep(2 * time.Second) // stands for a call to a payment provider
	w.WriteHeader(http.StatusCreated)
	fmt.Fprint(w, "charged")
}
