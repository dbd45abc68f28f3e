//go:build unix

package conformance

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	goclient "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
	"github.com/kvonce/kvonce/internal/testkit/legacyrequest"
)

// This file has the service that TestMiddleware runs in Go. service.py and service.mjs in
// testdata/frameworks are its twins. The first segment of a path selects the middleware's options.
// Headers that are not part of the fingerprint control the handler:
//
//	X-Effect  the name of its downstream effect
//	X-Do      what else it does
//	X-Status  its status, 201 by default
const (
	middlewareConsumer = "orders"
	maxRequestBytes    = 100_000
	maxResponseBytes   = 1000
	// briefLease is the lease of the variants "brief" and "impatient". The latter has a short grace.
	briefLease = 2 * time.Second
)

// startServices starts the service in each language, and returns their URLs.
func startServices(t *testing.T, in installation, c *cluster, d *downstream) map[string]string {
	urls := map[string]string{"go": startGoService(t, c, d)}
	if in.python != "" {
		p := project{t: t, dir: t.TempDir(), env: c.applicationEnv(d)}
		p.writeRecipe(frameworksGuide, "asgi")
		p.copyFixtures("shop.py", "service.py")
		urls["asgi"] = p.serve(in.python, "-m", "uvicorn", "--fd=3", "--lifespan=off", "--no-access-log", "service:application")
	}
	if in.nodeDir != "" {
		p := nodeProject(t, in.nodeDir, c.applicationEnv(d))
		p.writeRecipe(frameworksGuide, "express")
		p.copyFixtures("shop.mjs", "service.mjs")
		urls["express"] = p.serve("node", "service.mjs")
	}
	return urls
}

func goVariants(common idempotent.Middleware) map[string]idempotent.Middleware {
	field := func(body []byte, name string) (string, error) {
		var fields map[string]string
		err := json.Unmarshal(body, &fields)
		return fields[name], err
	}
	rerunnable, formatted, custom, fingerprinted := common, common, common, common
	rerunnable.Rerunnable = true
	formatted.ErrorWriter = func(w http.ResponseWriter, _ *http.Request, p idempotent.Problem) {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(p.Status)
		fmt.Fprintf(w, `{"error": {"code": %q, "outcome": %q, "status": %d}}`, p.Code, p.Outcome, p.Status)
	}
	custom.KeyFunc = func(_ *http.Request, body []byte) (string, error) { return field(body, "id") }
	fingerprinted.FingerprintFunc = func(_ *http.Request, body []byte) ([]byte, error) {
		text, err := field(body, "type")
		return []byte(text), err
	}
	variants := map[string]idempotent.Middleware{"default": common, "parser-first": common, "legacy": common,
		"rerunnable": rerunnable, "formatted": formatted, "custom": custom, "fingerprinted": fingerprinted, "twice": common}
	for suffix, m := range map[string]idempotent.Middleware{"": common, "-rerunnable": rerunnable} {
		m.Lease = briefLease
		variants["brief"+suffix] = m
		m.Grace = 200 * time.Millisecond
		variants["impatient"+suffix] = m
	}
	for suffix, m := range map[string]idempotent.Middleware{"": common, "-legacy": common, "-custom": custom} {
		m.Wait = 10 * time.Minute
		variants["waiting"+suffix] = m
	}
	custom.Rerunnable = true
	variants["custom-rerunnable"] = custom
	return variants
}

func startGoService(t *testing.T, c *cluster, d *downstream) string {
	var addresses []string
	for _, n := range c.members {
		addresses = append(addresses, n.ClientAddress())
	}
	kv, err := goclient.Open(t.Context(), goclient.WithEndpoints(addresses...), goclient.WithLogger(slog.New(slog.DiscardHandler)),
		goclient.WithTLS(&tls.Config{RootCAs: c.roots}), goclient.WithToken(c.tokens["app"]))
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, kv.Close(context.Background())) })
	handlers := map[string]http.Handler{}
	for name, m := range goVariants(idempotent.Middleware{
		Client: kv, Service: middlewareConsumer, Principal: userOf,
		Lease: time.Minute, MaxRequest: maxRequestBytes, MaxResponse: maxResponseBytes, Deciding: []string{"account"},
		Refusals: []int{http.StatusUnauthorized}, Wait: 20 * time.Millisecond,
	}) {
		handlers[name] = m.Wrap(goHandler{d})
		if name == "twice" {
			handlers[name] = m.Wrap(handlers[name])
		}
		if strings.HasSuffix(name, "legacy") {
			handlers[name] = legacyrequest.Wrap(t, m, goHandler{d})
		}
	}
	server := newServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Request-Id", r.Header.Get("X-Request-Id"))
		variant := strings.Split(r.URL.Path, "/")[1]
		if variant == "parser-first" {
			_ = r.ParseForm() // the cases send valid forms
		}
		handlers[variant].ServeHTTP(w, r)
	}))
	server.Config.ErrorLog = log.New(io.Discard, "", 0) // panics are expected
	server.Start()
	t.Cleanup(func() {
		d.releaseAll() // Close waits for the handlers.
		server.Close()
	})
	return server.URL
}

// userOf takes a request without X-User for one to a public endpoint.
func userOf(r *http.Request) string {
	if _, present := r.Header["X-User"]; !present {
		return idempotent.Anonymous
	}
	return r.Header.Get("X-User")
}

type goHandler struct{ downstream *downstream }

func (h goHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	action := r.Header.Get("X-Do")
	if action == "stream" || action == "throw midway" {
		w.Header().Set("Trailer", "X-Checksum") // changes the stored form
		fmt.Fprint(w, "first,")
		_ = http.NewResponseController(w).Flush() // the middleware buffers it
	}
	if h.effect(r, ""); strings.HasPrefix(action, "throw") {
		panic("the handler failed")
	}
	body := []byte("done\xff")
	switch action {
	case "stream":
		fmt.Fprint(w, "second")
		w.Header().Set("X-Checksum", "1")
		return
	case "endless":
		fmt.Fprint(w, "first,")
		<-r.Context().Done()
		return
	case "commit":
		h.effect(r, "-commit")
		body = []byte(r.Header.Get("X-Effect"))
	case "commit fails":
		defer panic("the commit failed")
	case "parse":
		body = []byte("amount=" + parseAmount(r))
	case "nothing done":
		idempotent.NothingDone(r.Context())
	case "large":
		body = bytes.Repeat([]byte("x"), maxResponseBytes+1)
	case "gzip", "br":
		body = compress(body)
		w.Header().Set("Content-Encoding", action)
	}
	w.Header()["X-Order"] = []string{"17", "18"}
	w.Header().Set("Set-Cookie", "session=secret")
	status, _ := strconv.Atoi(r.Header.Get("X-Status")) // 0 if it is absent
	w.WriteHeader(cmp.Or(status, http.StatusCreated))
	_, _ = w.Write(body) // fails for status 204
}

func (h goHandler) effect(r *http.Request, suffix string) {
	key := url.QueryEscape(idempotent.Key(r.Context()))
	uri := fmt.Sprintf("%s/%s%s?key=%s", h.downstream.url, r.Header.Get("X-Effect"), suffix, key)
	if _, err := sendTo(r.Context(), httpRequest{uri: uri}); err != nil {
		panic(err)
	}
}

func parseAmount(r *http.Request) string {
	var order struct{ Amount json.Number }
	if r.Header.Get("Content-Type") == "application/json" && json.NewDecoder(r.Body).Decode(&order) == nil {
		return order.Amount.String()
	}
	return r.FormValue("amount")
}

func compress(data []byte) []byte {
	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	_, _ = w.Write(data) // writing to a buffer cannot fail
	_ = w.Close()
	return compressed.Bytes()
}
