//go:build unix

package main

import (
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// statusOf returns the HTTP status of a GET request to the first node, with a token unless it is empty.
func (f *founders) statusOf(path, token string) int { return httpStatus(f.t, f.base, path, token) }

func httpStatus(t *testing.T, base int, path, token string) int {
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+freeport.Address(base+201)+path, nil)
	require.NoError(t, err)
	request.Close = true
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	return response.StatusCode
}

func TestInitialAuthDeniesAllButProbesAndMetrics(t *testing.T) {
	f := newFounders(t, 1)
	p := f.start(1, "--initial-auth", "--hold-feature-level=7")
	f.await(1, true, "")
	p.awaitOutput("kvnode admin token")
	for _, path := range []string{"/livez", "/readyz", "/metrics"} {
		require.Equal(t, http.StatusOK, f.statusOf(path, ""), path)
	}
	for _, path := range []string{"/v1/kv/k", "/v1/snapshot"} {
		require.Equal(t, http.StatusUnauthorized, f.statusOf(path, ""), path)
	}

	code, token, errs := runMain(nil, "admin", "token", "--data-dir", filepath.Join(f.dir, "1"))
	require.Zero(t, code, errs)
	require.Regexp(t, `^kvonce_\S+\n$`, token)

	f.stop(p)
	f.start(1, "--initial-auth=false")
	f.await(1, true, "")
	require.Equal(t, http.StatusUnauthorized, f.statusOf("/v1/kv/k", ""))
	require.Equal(t, http.StatusNotFound, f.statusOf("/v1/kv/k", strings.TrimSpace(token)))
}

// A founder that restarts with its saved flags must not found an open cluster.
func TestInitialAuthIsSaved(t *testing.T) {
	f := newFounders(t, 2)
	for i := 1; i <= 2; i++ {
		waiting := f.start(i, "--initial-auth")
		saved := filepath.Join(f.dir, strconv.Itoa(i), initialAuthFile)
		isSaved := func() bool {
			_, err := os.Stat(saved)
			return err == nil
		}
		require.Eventually(t, isSaved, clustertest.ReadyTimeout, 10*time.Millisecond)
		f.stop(waiting)
	}
	f.start(1)
	f.start(2)
	f.await(1, true, "")
	require.Equal(t, http.StatusUnauthorized, f.statusOf("/v1/kv/k", ""))
}

func TestExistingClusterIgnoresInitialAuth(t *testing.T) {
	f := newFounders(t, 1)
	p := f.start(1)
	f.await(1, true, "")
	f.stop(p)
	f.start(1, "--initial-auth")
	f.await(1, true, "")
	require.Equal(t, http.StatusNotFound, f.statusOf("/v1/kv/k", ""))
}

// Only its node records distinguish this cluster from one whose first leader has crashed.
func TestEmptyClusterAtLevel1IgnoresInitialAuth(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	r := &trial{hosts: newHosts(t, 1)}
	p := r.run(lastReleaseBelowLevel7(t).Node, append(r.args(1), "--hold-feature-level=1")...)
	r.awaitMetric("feature_level", 1)
	p.kill()

	r.run(clustertest.Build(t), "--initial-auth")
	require.Equal(t, http.StatusNotFound, httpStatus(t, r.base, "/v1/kv/k", ""))
}

func TestRestoredClusterIgnoresInitialAuth(t *testing.T) {
	f := newFounders(t, 1)
	storeCluster(t, f.location, fsm.ID{0xaa})
	code, _, errs := runMain(nil, "restore", f.location, "--id=n1", "--cluster-name=shop",
		"--data-dir", filepath.Join(f.dir, "1"), "--initial-cluster=n1="+freeport.Address(f.base+101))
	require.Zero(t, code, errs)
	f.start(1, "--initial-auth")
	f.await(1, true, "")
	require.Equal(t, http.StatusNotFound, f.statusOf("/v1/kv/missing", ""))
}

// Either founder may win the first election, so each has the flag once.
func TestInitialAuthOfOneFounderSuffices(t *testing.T) {
	slow.Test(t)
	for flagged := 1; flagged <= 2; flagged++ {
		t.Run("n"+strconv.Itoa(flagged), func(t *testing.T) {
			f := newFounders(t, 2)
			for i := 1; i <= 2; i++ {
				f.start(i, "--initial-auth="+strconv.FormatBool(i == flagged))
			}
			f.await(1, true, "")
			require.Equal(t, http.StatusUnauthorized, f.statusOf("/v1/kv/k", ""))
		})
	}
}
