// Package bucket serves an S3 bucket from memory on loopback. Unlike a real store, it can be made
// to fail, and it can be copied at an exact instant.
package bucket

import (
	"cmp"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvonce/kvonce/internal/testkit/s3server"
)

// Fault is a way in which the bucket misbehaves.
type Fault string

// The faults.
const (
	None Fault = ""
	// Slow delays each request, and executes it even if its sender has given up.
	Slow Fault = "slow-store"
	// Busy responds with 503.
	Busy Fault = "busy-store"
	// Hung accepts requests, and closes their connections only when the fault ends.
	Hung Fault = "hung-store"
	// LostResponses stores each object, and then closes the connection without a response.
	LostResponses Fault = "lost-store-responses"
)

const slowDelay = 700 * time.Millisecond

type object struct {
	content  []byte
	modified time.Time
}

// State is the content of a bucket at one instant.
type State struct {
	objects map[string]object
	// LastDeletion is when an object was last deleted before that instant, or zero.
	LastDeletion time.Time
}

// Bucket is a running server. It is safe for concurrent use.
type Bucket struct {
	server *httptest.Server

	mu       sync.Mutex
	state    State
	past     []State // the state before each deletion
	fault    Fault
	ended    chan struct{} // closed when the fault changes
	affected int
	outage   time.Time // when Busy was last set
}

// Start starts an empty bucket. The caller must close it.
func Start() *Bucket {
	b := &Bucket{state: State{objects: map[string]object{}}, ended: make(chan struct{})}
	b.server = httptest.NewServer(http.HandlerFunc(b.serve))
	return b
}

// Close stops the server.
func (b *Bucket) Close() {
	b.Set(Busy)
	b.server.Close()
}

// Location returns the value for --backup-to.
func (b *Bucket) Location() string { return "s3://" + name + "?endpoint=" + b.server.URL }

// Env returns the environment variables that keep a process from looking for real credentials.
func (b *Bucket) Env() []string { return s3server.Env(b.server.URL) }

// Set replaces the fault. Busy also discards the requests that are still delayed, so that nothing
// sent before it changes the bucket later.
func (b *Bucket) Set(f Fault) {
	b.mu.Lock()
	defer b.mu.Unlock()
	close(b.ended)
	b.fault, b.ended, b.affected = f, make(chan struct{}), 0
	if f == Busy {
		b.outage = time.Now()
	}
}

// Affected returns the number of requests that the current fault has hit.
func (b *Bucket) Affected() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.affected
}

// State returns the current content.
func (b *Bucket) State() State {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.state.clone()
}

// TakePast returns the state just before each deletion since the previous call, oldest first.
func (b *Bucket) TakePast() (past []State) {
	b.mu.Lock()
	defer b.mu.Unlock()
	past, b.past = b.past, nil
	return past
}

// admit returns the fault that hits a request, and a channel that is closed when the fault ends.
func (b *Bucket) admit(r *http.Request) (Fault, <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.fault == LostResponses && r.Method != http.MethodPut {
		return None, b.ended
	}
	b.affected++
	return b.fault, b.ended
}

func (b *Bucket) serve(w http.ResponseWriter, r *http.Request) {
	arrived := time.Now()
	fault, ended := b.admit(r)
	body, err := io.ReadAll(r.Body)
	switch {
	case err != nil:
		panic(http.ErrAbortHandler)
	case fault == Busy:
		respondError(w, http.StatusServiceUnavailable, "SlowDown")
		return
	case fault == Hung:
		select {
		case <-ended:
		case <-r.Context().Done():
		}
		panic(http.ErrAbortHandler)
	case fault == Slow:
		time.Sleep(slowDelay)
	}
	// The response is buffered, so that a slow reader does not hold the lock.
	response := httptest.NewRecorder()
	b.mu.Lock()
	current := arrived.After(b.outage)
	if current {
		b.execute(response, r, body)
	}
	b.mu.Unlock()
	if !current || fault == LostResponses {
		panic(http.ErrAbortHandler)
	}
	maps.Copy(w.Header(), response.Header())
	w.WriteHeader(response.Code)
	_, _ = response.Body.WriteTo(w) // the client may be gone
}

func (s State) clone() State { return State{maps.Clone(s.objects), s.LastDeletion} }

// Save stores the objects as files, which makes dir a backup location with the same content.
func (s State) Save(dir string) error {
	for key, o := range s.objects {
		path := filepath.Join(dir, filepath.FromSlash(key))
		if err := cmp.Or(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, o.content, 0o600)); err != nil {
			return err
		}
	}
	return nil
}

// Changes returns the sorted names of the objects under a prefix that were added, replaced or
// deleted since an earlier state.
func (s State) Changes(earlier State, prefix string) (keys []string) {
	all := maps.Clone(s.objects)
	maps.Copy(all, earlier.objects)
	for _, key := range slices.Sorted(maps.Keys(all)) {
		if strings.HasPrefix(key, prefix) && !s.objects[key].modified.Equal(earlier.objects[key].modified) {
			keys = append(keys, key)
		}
	}
	return keys
}
