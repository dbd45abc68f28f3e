package main

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/pprof"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/internal/server/localadmin"
)

// profiles maps the argument of "kvnode admin profile" to its path below /debug/pprof/.
var profiles = map[string]string{
	"cpu": "profile?seconds=10", "heap": "heap", "allocs": "allocs", "goroutines": "goroutine?debug=2",
}

// adminProfile copies a profile from the admin socket to standard output. The container image has
// no other HTTP client.
func (m *Main) adminProfile(ctx context.Context, o *adminOptions, name string) error {
	path, known := profiles[name]
	if !known {
		return usagef("unknown profile %q; use one of %s", name, strings.Join(slices.Sorted(maps.Keys(profiles)), ", "))
	}
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://localhost/debug/pprof/"+path, nil)
	if err != nil {
		return err
	}
	response, err := localadmin.HTTPClient(o.dataDir).Do(request)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("no profile arrived within --timeout %v; a CPU profile takes 10 s (%w)", o.timeout, err)
	}
	if err != nil {
		return fmt.Errorf("cannot get a profile from a node in data directory %s; check --data-dir and that the node is running (%w)",
			o.dataDir, err)
	}
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode != http.StatusOK {
		reason, _ := io.ReadAll(response.Body) // The status is enough if the body is missing.
		return fmt.Errorf("node in %s: %s: %s", o.dataDir, response.Status, strings.TrimSpace(string(reason)))
	}
	_, err = io.Copy(m.out, response.Body)
	return err
}

func profileHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	return mux
}
