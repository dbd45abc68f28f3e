package idempotent_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
)

// A client retries an order because the first response was lost. The bank is called only once.
func Example() {
	c, err := client.Open(context.Background(), cluster()) // use client.WithEndpoints for your cluster
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(context.Background())

	charge := func(w http.ResponseWriter, r *http.Request) {
		fmt.Println("calling the bank with an idempotency key:", idempotent.Key(r.Context()) != "")
		fmt.Fprint(w, "charged")
	}
	keys := idempotent.New(c, "orders", userOf)
	mux := http.NewServeMux()
	mux.Handle("POST /charges", authenticate(keys.Wrap(http.HandlerFunc(charge))))

	for range 2 {
		r := httptest.NewRequest("POST", "/charges", strings.NewReader("USD 100"))
		r.SetBasicAuth("ada", "secret")
		r.Header.Set("Idempotency-Key", "order-9527")
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, r)
		fmt.Printf("%d %s, replayed: %t\n", w.Code, w.Body, w.Header().Get("Idempotent-Replayed") == "true")
	}
	// Output:
	// calling the bank with an idempotency key: true
	// 200 charged, replayed: false
	// 200 charged, replayed: true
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

// stripeError writes an error in the format of Stripe's API.
func stripeError(w http.ResponseWriter, _ *http.Request, e idempotent.Problem) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(e.Status)
	_ = json.NewEncoder(w).Encode(map[string]any{"error": map[string]string{"code": e.Code, "message": e.Detail}})
}

// Stripe's client libraries recognize an error only by the "error" field of its body.
func ExampleMiddleware_errorWriter() {
	c, err := client.Open(context.Background(), cluster())
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(context.Background())

	keys := idempotent.New(c, "orders", userOf)
	keys.ErrorWriter = stripeError
	w := httptest.NewRecorder()
	keys.Wrap(http.NotFoundHandler()).ServeHTTP(w, httptest.NewRequest("POST", "/charges", nil))
	fmt.Print(w.Code, " ", w.Body)
	// Output:
	// 400 {"error":{"code":"IDEMPOTENCY_KEY_REQUIRED","message":"POST requires an Idempotency-Key header so that retries are safe"}}
}
