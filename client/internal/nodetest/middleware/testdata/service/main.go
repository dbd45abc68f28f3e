// Command service serves requests through the middleware, and prints its address. Tests build it
// with the library of each release.
//
// The header Options holds the middleware's fields as JSON, and the header Status the handler's
// status. If the handler runs, the header Ran-With reports its downstream key.
//
// Usage: service ENDPOINT
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
)

func main() {
	c, err := client.Open(context.Background(), client.WithEndpoints(os.Args[1]))
	check(err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	fmt.Println(listener.Addr())
	mux := http.NewServeMux()
	mux.HandleFunc("POST /shops/{id}", func(w http.ResponseWriter, r *http.Request) { serve(c, w, r) })
	check(http.Serve(listener, mux))
}

func serve(c *client.Client, w http.ResponseWriter, r *http.Request) {
	m := idempotent.Middleware{Client: c, Principal: func(*http.Request) string { return "alice" }}
	check(json.Unmarshal([]byte(r.Header.Get("Options")), &m))
	status, err := strconv.Atoi(r.Header.Get("Status"))
	check(err)
	response := httptest.NewRecorder() // keeps Ran-With out of the stored response
	m.Wrap(http.HandlerFunc(func(inner http.ResponseWriter, r *http.Request) {
		w.Header().Set("Ran-With", idempotent.Key(r.Context()))
		inner.WriteHeader(status)
		fmt.Fprint(inner, rand.Text())
	})).ServeHTTP(response, r)
	maps.Copy(w.Header(), response.Header())
	w.WriteHeader(response.Code)
	fmt.Fprint(w, response.Body)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
