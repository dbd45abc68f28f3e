package middleware

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
)

// serve runs one process of the shop service and prints its listen address. The service simulates
// external side effects by appending lines to a file that all processes share. The file's name is
// the last command-line argument.
func serve(cluster string) error {
	c, err := client.Open(context.Background(), client.WithEndpoints(cluster))
	if err != nil {
		return err
	}
	once := idempotent.Middleware{Client: c, Service: "shop", Lease: 3 * time.Second, MaxResponse: 1000,
		Wait: 50 * time.Millisecond, Principal: func(r *http.Request) string { return r.Header.Get("Tenant") }}
	rerunnable := once
	rerunnable.Rerunnable = true
	mux := http.NewServeMux()
	mux.Handle("/charges", once.Wrap(http.HandlerFunc(charge)))
	mux.Handle("/mails", rerunnable.Wrap(http.HandlerFunc(charge)))
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	fmt.Println(l.Addr())
	return http.Serve(l, mux)
}

// charge logs a side effect that consists of the request's body and downstream key. The content of
// the body determines what the handler does next.
func charge(w http.ResponseWriter, r *http.Request) {
	body, err := logEffect(r)
	if err != nil {
		log.Fatal(err)
	}
	http.SetCookie(w, &http.Cookie{Name: "session", Value: "secret"})
	w.Header().Set("Location", "/charges/17")
	switch body {
	case "die":
		if countEffects(r) == 1 {
			p, _ := os.FindProcess(os.Getpid()) // finding the current process cannot fail
			log.Fatal(p.Kill(), errors.New("alive"))
		}
	case "panic":
		panic("a bug")
	case "fail":
		http.Error(w, "the bank is down", http.StatusBadGateway)
		return
	case "overloaded":
		idempotent.NothingDone(r.Context())
		http.Error(w, "no connection to the bank", http.StatusServiceUnavailable)
		return
	case "declined":
		http.Error(w, "no money", http.StatusPaymentRequired)
		return
	case "busy":
		http.Error(w, "later", http.StatusTooManyRequests)
		return
	case "wait": // block until the test creates the ".go" file
		for _, err := os.Stat(effectsFile() + ".go"); err != nil; _, err = os.Stat(effectsFile() + ".go") {
			<-time.After(5 * time.Millisecond)
		}
	case "long":
		_, _ = fmt.Fprint(w, strings.Repeat("x", 1001))
		return
	}
	w.WriteHeader(http.StatusCreated)
	_, _ = fmt.Fprintf(w, "charged for %s", r.Header.Get("Tenant"))
}

// effectsFile returns the name of the file that simulates a downstream system.
func effectsFile() string { return os.Args[len(os.Args)-1] }

// logEffect appends a line for the request to the effects file and returns the request body.
func logEffect(r *http.Request) (string, error) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return "", err
	}
	f, err := os.OpenFile(effectsFile(), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return "", err
	}
	if _, err := f.WriteString(idempotent.Key(r.Context()) + " " + string(body) + "\n"); err != nil {
		return "", err
	}
	return string(body), f.Close()
}

// countEffects returns the number of lines in the effects file for this request.
func countEffects(r *http.Request) int {
	b, err := os.ReadFile(effectsFile())
	if err != nil {
		return 0
	}
	return strings.Count(string(b), idempotent.Key(r.Context())+" ")
}
