package middleware

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"net/textproto"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/idempotent"
)

// Each of these handlers exercises one feature of the request or the ResponseWriter, and reports
// what it observed in its response.
var handlers = map[string]http.HandlerFunc{
	"nothing": func(http.ResponseWriter, *http.Request) {},
	"form": func(w http.ResponseWriter, r *http.Request) {
		_, _ = fmt.Fprint(w, r.Form == nil, r.FormValue("user"), r.PostForm, r.ContentLength)
	},
	"body": func(w http.ResponseWriter, r *http.Request) { _, _ = io.Copy(w, r.Body) },
	"header": func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Add("Vary", "Accept")
		w.Header().Del("Cache-Control")
		w.Header()["Date"] = nil
		w.Header().Set("Seen", w.Header().Get("Outer"))
		w.WriteHeader(http.StatusAccepted)
		w.Header().Set("Late", "isn't sent")
		w.WriteHeader(http.StatusTeapot)
	},
	"interfaces": func(w http.ResponseWriter, _ *http.Request) {
		_, flushes := w.(http.Flusher)
		_, hijacks := w.(http.Hijacker)
		_, pushes := w.(http.Pusher)
		//lint:ignore SA1019 older handlers still use http.CloseNotifier
		_, notifies := w.(http.CloseNotifier)
		_, _ = io.WriteString(w, fmt.Sprint(flushes, hijacks, pushes, notifies))
	},
	"controller": func(w http.ResponseWriter, _ *http.Request) {
		c := http.NewResponseController(w)
		var supported []bool
		for _, err := range []error{c.SetReadDeadline(time.Time{}), c.SetWriteDeadline(time.Time{}), c.EnableFullDuplex(), c.Flush()} {
			supported = append(supported, !errors.Is(err, http.ErrNotSupported))
		}
		_, _ = fmt.Fprint(w, supported)
	},
	"stream": func(w http.ResponseWriter, _ *http.Request) {
		for _, part := range []string{"<", "html>", ""} {
			_, _ = io.Copy(w, strings.NewReader(part))
			if f, ok := w.(http.Flusher); ok {
				f.Flush()
			}
		}
	},
	"trailers": func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Trailer", "Sum")
		_, _ = w.Write(make([]byte, 5000))
		w.Header().Set("Sum", "5000")
		w.Header().Set(http.TrailerPrefix+"More", "yes")
	},
	"hints": func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Link", "</style.css>")
		w.WriteHeader(http.StatusEarlyHints)
		w.WriteHeader(http.StatusCreated)
	},
	"compressed": func(w http.ResponseWriter, r *http.Request) {
		w.Header().Add("Vary", "Accept-Encoding")
		if r.Header.Get("Accept-Encoding") != "gzip" {
			_, _ = io.WriteString(w, "plain")
			return
		}
		w.Header().Set("Content-Encoding", "gzip")
		z := gzip.NewWriter(w)
		_, _ = io.WriteString(z, "plain")
		_ = z.Close()
	},
	"no body": func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusNoContent)
		_, err := w.Write([]byte("x"))
		if !errors.Is(err, http.ErrBodyNotAllowed) {
			panic(err)
		}
	},
	"panic": func(w http.ResponseWriter, _ *http.Request) { panic("a bug") },
	"abort": func(w http.ResponseWriter, _ *http.Request) { panic(http.ErrAbortHandler) },
	"hijack": func(w http.ResponseWriter, _ *http.Request) {
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			http.Error(w, fmt.Sprint(errors.Is(err, http.ErrNotSupported)), http.StatusNotImplemented)
			return
		}
		_, _ = io.WriteString(conn, "HTTP/1.1 299 Mine\r\nContent-Length: 0\r\n\r\n")
		_ = conn.Close()
	},
}

// outer simulates a service's outer middleware. It sets headers before calling next, inspects the
// request afterwards, and recovers from panics.
func outer(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Vary", "Origin")
		w.Header().Set("Outer", "first")
		w.Header().Set("Cache-Control", "no-cache")
		defer func() {
			if v := recover(); v != nil {
				http.Error(w, fmt.Sprint("recovered: ", v), http.StatusInternalServerError)
			}
		}()
		next.ServeHTTP(w, r)
		w.Header().Set("After", r.Pattern)
	})
}

// observedResponse is everything about a response that a caller can observe.
type observedResponse struct {
	status, length  int
	framing         []string
	header, trailer http.Header
	body            string
	hints           []string
	flushed         bool
}

func observe(t *testing.T, out *http.Response) observedResponse {
	t.Helper()
	defer func() { _ = out.Body.Close() }()
	body, err := io.ReadAll(out.Body)
	require.NoError(t, err)
	if _, ok := out.Header["Date"]; ok {
		out.Header.Set("Date", "now")
	}
	return observedResponse{status: out.StatusCode, length: int(out.ContentLength), framing: out.TransferEncoding, header: out.Header, trailer: out.Trailer, body: string(body)}
}

// newForm returns a form POST like one that a browser would send.
func newForm(t *testing.T, target, encoding string) *http.Request {
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, target, strings.NewReader("user=alice&amount=5"))
	require.NoError(t, err)
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	r.Header.Set("Idempotency-Key", "k")
	r.Header.Set("Accept-Encoding", encoding)
	return r
}

// A handler behaves the same with and without the middleware, whichever ResponseWriter features it
// uses and whatever outer handlers do.
func TestMiddlewareIsTransparentToHandlers(t *testing.T) {
	previous := log.Writer()
	t.Cleanup(func() { log.SetOutput(previous) })
	log.SetOutput(t.Output()) // capture the logged panics
	c := open(t)
	for name, h := range handlers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			wrap := func(service string) http.Handler {
				m := idempotent.Middleware{Client: c, Service: "transparent " + name + service, Principal: func(r *http.Request) string { return r.FormValue("user") }}
				return outer(m.Wrap(route(h)))
			}
			for transport, roundTrip := range map[string]func(*testing.T, http.Handler, string) observedResponse{"recorder": overRecorder, "HTTP/1": overHTTP1, "HTTP/2": overHTTP2} {
				plain, wrapped := outer(route(h)), wrap(transport)
				want := roundTrip(t, plain, "gzip")
				require.Equal(t, want, roundTrip(t, wrapped, "gzip"), transport)
			}
		})
	}
}

// route returns a ServeMux that routes POST requests to h.
func route(h http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("POST /{kind}", h)
	return mux
}

func overRecorder(t *testing.T, h http.Handler, encoding string) observedResponse {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, newForm(t, "http://shop/charges", encoding))
	s := observe(t, w.Result())
	s.flushed = w.Flushed
	return s
}

func overHTTP1(t *testing.T, h http.Handler, encoding string) observedResponse {
	s := httptest.NewServer(h)
	defer s.Close()
	return exchange(t, s, encoding)
}

func overHTTP2(t *testing.T, h http.Handler, encoding string) observedResponse {
	s := httptest.NewUnstartedServer(h)
	s.EnableHTTP2 = true
	s.StartTLS()
	defer s.Close()
	return exchange(t, s, encoding)
}

func exchange(t *testing.T, s *httptest.Server, encoding string) observedResponse {
	r := newForm(t, s.URL+"/charges", encoding)
	var hints []string
	r = r.WithContext(httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{Got1xxResponse: func(code int, header textproto.MIMEHeader) error {
		hints = append(hints, fmt.Sprint(code, header))
		return nil
	}}))
	out, err := s.Client().Do(r)
	require.NoError(t, err)
	a := observe(t, out)
	a.hints = hints
	return a
}

// A retry gets the same response as the first attempt, including any changes made by outer
// handlers. The response uses a content coding that the retry accepts.
func TestReplayedResponseMatchesOriginal(t *testing.T) {
	t.Parallel()
	c := open(t)
	for _, name := range []string{"nothing", "form", "body", "header", "stream", "trailers", "compressed", "no body"} {
		m := idempotent.Middleware{Client: c, Service: "replayed " + name, Principal: func(*http.Request) string { return "alice" }}
		h := outer(m.Wrap(handlers[name]))
		first, again := overHTTP1(t, h, "gzip"), overHTTP1(t, h, "gzip")
		require.Equal(t, "true", again.header.Get("Idempotent-Replayed"), name)
		again.header.Del("Idempotent-Replayed")
		first.length, first.framing, again.length, again.framing = 0, nil, 0, nil // the framing may differ
		for _, s := range []*observedResponse{&first, &again} {
			s.header.Del("Content-Length")
		}
		require.Equal(t, first, again, name)
		if name != "compressed" {
			continue
		}
		z, err := gzip.NewReader(bytes.NewReader([]byte(first.body)))
		require.NoError(t, err)
		text, err := io.ReadAll(z)
		require.NoError(t, err)
		unpacked := overHTTP1(t, h, "identity")
		require.Equal(t, []string{string(text), ""}, []string{unpacked.body, unpacked.header.Get("Content-Encoding")})
	}
}
