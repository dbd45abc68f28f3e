// Package endpoints tests whole HTTP services that use the SQL middleware: under faults, and after a
// move from the cluster's middleware.
package endpoints

import (
	"io"
	"log"
	"net/http"
	"os"
	"testing"
	"time"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

const (
	patience = 90 * time.Second
	poll     = 10 * time.Millisecond
)

func TestMain(m *testing.M) {
	if settings := os.Getenv(instanceVariable); settings != "" {
		log.Fatal(runInstance(settings))
	}
	os.Exit(clustertest.Main(m))
}

func principal(*http.Request) string { return "anna" }

// response is what a retry must have in common with the first attempt.
type response struct {
	status         int
	location, body string
}

func readResponse(r *http.Response, err error) (response, error) {
	if err != nil {
		return response{}, err
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	return response{r.StatusCode, r.Header.Get("Location"), string(body)}, err
}
