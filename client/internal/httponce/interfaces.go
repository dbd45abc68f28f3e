package httponce

import "net/http"

// closeNotifier is the deprecated [http.CloseNotifier], which older handlers still use.
type closeNotifier interface{ CloseNotify() <-chan bool }

// Writer returns r as a writer with the same optional interfaces as the underlying writer.
// Handlers detect these with type assertions and behave differently if they are missing.
//
// A type's methods are fixed at compile time, so each of the 16 combinations needs its own type.
func (r *Response) Writer() http.ResponseWriter {
	_, flushes := r.inner.(http.Flusher)
	_, hijacks := r.inner.(http.Hijacker)
	pusher, pushes := r.inner.(http.Pusher)
	notifier, notifies := r.inner.(closeNotifier)
	switch {
	case pushes && notifies:
		return r.pushingNotifyingWriter(flushes, hijacks, pusher, notifier)
	case pushes:
		return r.pushingWriter(flushes, hijacks, pusher)
	case notifies:
		return r.notifyingWriter(flushes, hijacks, notifier)
	}
	return r.basicWriter(flushes, hijacks)
}

// basicWriter has neither Push nor CloseNotify.
func (r *Response) basicWriter(flushes, hijacks bool) http.ResponseWriter {
	switch {
	case flushes && hijacks:
		return struct {
			*Response
			flusher
			hijacker
		}{r, flusher{r}, hijacker{r}}
	case flushes:
		return struct {
			*Response
			flusher
		}{r, flusher{r}}
	case hijacks:
		return struct {
			*Response
			hijacker
		}{r, hijacker{r}}
	}
	return r
}

// pushingWriter has Push, but not CloseNotify.
func (r *Response) pushingWriter(flushes, hijacks bool, p http.Pusher) http.ResponseWriter {
	switch {
	case flushes && hijacks:
		return struct {
			*Response
			flusher
			hijacker
			http.Pusher
		}{r, flusher{r}, hijacker{r}, p}
	case flushes:
		return struct {
			*Response
			flusher
			http.Pusher
		}{r, flusher{r}, p}
	case hijacks:
		return struct {
			*Response
			hijacker
			http.Pusher
		}{r, hijacker{r}, p}
	}
	return struct {
		*Response
		http.Pusher
	}{r, p}
}

// notifyingWriter has CloseNotify, but not Push.
func (r *Response) notifyingWriter(flushes, hijacks bool, n closeNotifier) http.ResponseWriter {
	switch {
	case flushes && hijacks:
		return struct {
			*Response
			flusher
			hijacker
			closeNotifier
		}{r, flusher{r}, hijacker{r}, n}
	case flushes:
		return struct {
			*Response
			flusher
			closeNotifier
		}{r, flusher{r}, n}
	case hijacks:
		return struct {
			*Response
			hijacker
			closeNotifier
		}{r, hijacker{r}, n}
	}
	return struct {
		*Response
		closeNotifier
	}{r, n}
}

// pushingNotifyingWriter has both.
func (r *Response) pushingNotifyingWriter(flushes, hijacks bool, p http.Pusher, n closeNotifier) http.ResponseWriter {
	switch {
	case flushes && hijacks:
		return struct {
			*Response
			flusher
			hijacker
			http.Pusher
			closeNotifier
		}{r, flusher{r}, hijacker{r}, p, n}
	case flushes:
		return struct {
			*Response
			flusher
			http.Pusher
			closeNotifier
		}{r, flusher{r}, p, n}
	case hijacks:
		return struct {
			*Response
			hijacker
			http.Pusher
			closeNotifier
		}{r, hijacker{r}, p, n}
	}
	return struct {
		*Response
		http.Pusher
		closeNotifier
	}{r, p, n}
}
