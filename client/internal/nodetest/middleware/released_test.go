package middleware

import (
	"bufio"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

// instance is a process of testdata/service, and the options with which it serves a request.
type instance struct {
	address string

	Service                    string
	Lease                      time.Duration
	Rerunnable, NoOlderProcess bool
}

// reply is a response. The field ranWith is the downstream key, if the handler ran.
type reply struct {
	status        int
	body, ranWith string
}

func startInstance(t *testing.T, moduleDir, pkg string) instance {
	testcache.DependsOnBuild(t, moduleDir, pkg)
	program := filepath.Join(t.TempDir(), "service")
	out, err := exec.CommandContext(t.Context(), "go", "build", "-C", moduleDir, "-trimpath", "-o", program, pkg).CombinedOutput()
	require.NoError(t, err, "%s", out)
	cmd := exec.CommandContext(t.Context(), program, os.Getenv(serviceClusterEnv))
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // the test's context has killed it
	address, err := bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)
	return instance{address: strings.TrimSpace(address), Lease: time.Minute}
}

func startRelease(t *testing.T, version string) instance {
	source := t.TempDir()
	err := released.Source(t.Context(), version, source)
	if errors.Is(err, released.ErrNoHistory) {
		t.Skip(err)
	}
	require.NoError(t, err)
	require.NoError(t, os.CopyFS(filepath.Join(source, "cmd", "service"), os.DirFS("testdata/service")))
	return startInstance(t, source, "./cmd/service")
}

// post sends a request whose handler, if it runs, responds with the status.
func (i instance) post(t *testing.T, key string, status int) reply {
	options, _ := json.Marshal(i) // its fields cannot fail
	r, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+i.address+"/shops/7", strings.NewReader("USD 5"))
	r.Header = http.Header{"Idempotency-Key": {key}, "Options": {string(options)}, "Status": {strconv.Itoa(status)}}
	response, err := http.DefaultClient.Do(r)
	if !assert.NoError(t, err) {
		return reply{}
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	assert.NoError(t, err)
	return reply{response.StatusCode, string(body), response.Header.Get("Ran-With")}
}

func TestRequestsOfEveryReleaseSurviveTheUpgrade(t *testing.T) {
	slow.Test(t)
	current := startInstance(t, ".", "./testdata/service")
	// 0.10.0 was the last release to store references, so no sample may omit it.
	firstWithoutReferences := slices.Index(released.Versions, released.V0110)
	versions := slices.Concat(slow.OldestAndNewest(released.Versions[:firstWithoutReferences]),
		slow.OldestAndNewest(released.Versions[firstWithoutReferences:]))
	for _, version := range versions {
		t.Run(released.Numbers[version], func(t *testing.T) {
			old := startRelease(t, version)
			for _, old.NoOlderProcess = range []bool{false, true} { // Only 0.2.0 to 0.10.0 have the field.
				old.Service = rand.Text()
				current.Service = old.Service
				requireHandover(t, old, current)
				// Since 0.4.0, a rerunnable handler has the same downstream key as any other.
				if released.Levels[version] >= released.Levels[released.V040] {
					requireSameKeyInRerun(t, old, current)
				}
			}
		})
	}
}

// requireHandover checks that the second instance continues the requests of the first.
func requireHandover(t *testing.T, first, second instance) {
	key := rand.Text()
	original := first.post(t, key, http.StatusCreated)
	require.NotEmpty(t, original.ranWith, original.body)
	require.Equal(t, reply{status: http.StatusCreated, body: original.body}, second.post(t, key, http.StatusAccepted))

	key = rand.Text()
	require.NotEmpty(t, first.post(t, key, http.StatusBadGateway).ranWith)
	retry := second.post(t, key, http.StatusCreated)
	require.Contains(t, retry.body, "UNCERTAIN")
	require.Empty(t, retry.ranWith)
}

func requireSameKeyInRerun(t *testing.T, first, second instance) {
	first.Rerunnable, second.Rerunnable = true, true
	key := rand.Text()
	failed := first.post(t, key, http.StatusBadGateway)
	require.NotEmpty(t, failed.ranWith, failed.body)
	rerun := second.post(t, key, http.StatusCreated)
	require.Equal(t, failed.ranWith, rerun.ranWith)
	require.Equal(t, reply{status: http.StatusCreated, body: rerun.body}, first.post(t, key, http.StatusAccepted))
}
