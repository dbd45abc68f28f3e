// Package httponce contains what the HTTP middleware on the cluster and on the SQL inbox share: keys,
// principals, fingerprints, buffered and stored responses, and problem details.
package httponce

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"log"
	"net/http"
	"slices"

	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/internal/wire/keycheck"
	"github.com/kvonce/kvonce/internal/wire/problem"
)

// Options are those that both kinds of middleware have. See idempotent.Middleware.
type Options struct {
	// Package is the name of the middleware's package, which remedies mention.
	Package string
	// Store is a weak pointer to the client or inbox. With Service, it is the scope of WarnOnce.
	Store              any
	Service            string
	Principal          func(*http.Request) string
	KeyFunc            func(*http.Request, []byte) (string, error)
	FingerprintFunc    func(*http.Request, []byte) ([]byte, error)
	Required, Deciding []string
	MaxRequest         int64
	ErrorWriter        func(http.ResponseWriter, *http.Request, Problem)
}

const defaultMaxRequest = 8 << 20

var (
	safeMethods     = []string{http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace}
	defaultRequired = []string{http.MethodPost, http.MethodPatch}
)

// IsSafe reports whether the request's method changes nothing, so that its key is ignored.
func IsSafe(r *http.Request) bool { return slices.Contains(safeMethods, r.Method) }

// Request is a write that is passing through the middleware.
type Request struct {
	*Options
	Writer http.ResponseWriter
	HTTP   *http.Request
	Key    string // the caller's key, or "" if it is optional and absent
	Body   []byte // nil until it has been read

	principal string
	// Warnings can come from other goroutines, which must not read HTTP.
	logger       *log.Logger
	method, path string
}

// Identify finds a request's key, or responds with an error and returns false. If there is a key, it
// also reads the body and identifies the caller.
func (o *Options) Identify(w http.ResponseWriter, request *http.Request) (*Request, bool) {
	r := &Request{Options: o, Writer: w, HTTP: request,
		logger: errorLog(request), method: request.Method, path: request.URL.EscapedPath()}
	if o.KeyFunc != nil && !r.ReadBody() {
		return nil, false
	}
	var err error
	switch r.Key, err = r.findKey(); {
	case err != nil:
		r.WriteProblem(invalid("%v", err))
	case r.Key != "":
		return r, r.ReadBody() && r.identifyCaller()
	case r.requiresKey():
		r.WriteProblem(r.missingKeyProblem())
	default:
		return r, true
	}
	return nil, false
}

func (r *Request) findKey() (key string, err error) {
	if r.KeyFunc == nil {
		return idempotencykey.Parse(r.HTTP.Header)
	}
	r.inspect(func() { key, err = r.KeyFunc(r.HTTP, r.Body) })
	switch {
	case err != nil:
		return "", fmt.Errorf("cannot determine the request's key: %w", err)
	case keycheck.Unset(key):
		return "", fmt.Errorf("key %s looks like an unset variable; give each request a unique key", key)
	}
	return key, nil
}

func (r *Request) requiresKey() bool {
	return slices.Contains(r.Required, r.method) || (r.Required == nil && slices.Contains(defaultRequired, r.method))
}

// ReadBody sets Body, or responds with an error and returns false.
func (r *Request) ReadBody() bool {
	if r.Body != nil {
		return true
	}
	body, err := io.ReadAll(http.MaxBytesReader(r.Writer, cmp.Or[io.ReadCloser](r.HTTP.Body, http.NoBody),
		cmp.Or(r.MaxRequest, defaultMaxRequest)))
	switch needed := r.Key != "" || r.KeyFunc != nil; {
	case err != nil:
		r.WriteRefused(bodyReadProblem(err))
	case needed && len(body) == 0 && r.HTTP.ContentLength > 0 && !hasParsedForm(r.HTTP):
		r.WriteRefused(problem.Details{Status: http.StatusInternalServerError, Code: string(codeBodyConsumed),
			Detail: bodyConsumed})
	default:
		r.Body = body
		return true
	}
	return false
}

// inspect calls f, which may read the request's body or parse its form, and then discards the
// parsed form so that the handler finds the request unchanged.
func (r *Request) inspect(f func()) {
	request := r.HTTP
	form, posted, parts := request.Form, request.PostForm, request.MultipartForm
	request.Body = newBody(r.Body)
	defer func() {
		if parts == nil && request.MultipartForm != nil {
			_ = request.MultipartForm.RemoveAll() // a leftover temporary file is harmless
		}
		request.Form, request.PostForm, request.MultipartForm = form, posted, parts
	}()
	f()
}

// newBody wraps body for use in an http.Request. Like net/http, it represents an empty body as
// http.NoBody.
func newBody(body []byte) io.ReadCloser {
	if len(body) == 0 {
		return http.NoBody
	}
	return io.NopCloser(bytes.NewReader(body))
}
