package httponce

import "net/http"

// Writer returns r as a writer with the same optional interfaces as the underlying writer.
// Handlers detect these with type assertions and behave differently if they are missing.
func (r *Response) Writer() http.ResponseWriter {
	_, flushes := r.inner.(http.Flusher)
	_, hijacks := r.inner.(http.Hijacker)
	pusher, pushes := r.inner.(http.Pusher)
	//lint:ignore SA1019 older handlers still use http.CloseNotifier
	notifier, notifies := r.inner.(http.CloseNotifier)
	switch [...]bool{flushes, hijacks, pushes, notifies} {
	case [...]bool{true, false, false, false}:
		return struct {
			*Response
			flusher
		}{r, flusher{r}}
	case [...]bool{false, true, false, false}:
		return struct {
			*Response
			hijacker
		}{r, hijacker{r}}
	case [...]bool{true, true, false, false}:
		return struct {
			*Response
			flusher
			hijacker
		}{r, flusher{r}, hijacker{r}}
	case [...]bool{false, false, true, false}:
		return struct {
			*Response
			http.Pusher
		}{r, pusher}
	case [...]bool{true, false, true, false}:
		return struct {
			*Response
			flusher
			http.Pusher
		}{r, flusher{r}, pusher}
	case [...]bool{false, true, true, false}:
		return struct {
			*Response
			hijacker
			http.Pusher
		}{r, hijacker{r}, pusher}
	case [...]bool{true, true, true, false}:
		return struct {
			*Response
			flusher
			hijacker
			http.Pusher
		}{r, flusher{r}, hijacker{r}, pusher}
	case [...]bool{false, false, false, true}:
		return struct {
			*Response
			http.CloseNotifier
		}{r, notifier}
	case [...]bool{true, false, false, true}:
		return struct {
			*Response
			flusher
			http.CloseNotifier
		}{r, flusher{r}, notifier}
	case [...]bool{false, true, false, true}:
		return struct {
			*Response
			hijacker
			http.CloseNotifier
		}{r, hijacker{r}, notifier}
	case [...]bool{true, true, false, true}:
		return struct {
			*Response
			flusher
			hijacker
			http.CloseNotifier
		}{r, flusher{r}, hijacker{r}, notifier}
	case [...]bool{false, false, true, true}:
		return struct {
			*Response
			http.Pusher
			http.CloseNotifier
		}{r, pusher, notifier}
	case [...]bool{true, false, true, true}:
		return struct {
			*Response
			flusher
			http.Pusher
			http.CloseNotifier
		}{r, flusher{r}, pusher, notifier}
	case [...]bool{false, true, true, true}:
		return struct {
			*Response
			hijacker
			http.Pusher
			http.CloseNotifier
		}{r, hijacker{r}, pusher, notifier}
	case [...]bool{true, true, true, true}:
		return struct {
			*Response
			flusher
			hijacker
			http.Pusher
			http.CloseNotifier
		}{r, flusher{r}, hijacker{r}, pusher, notifier}
	}
	return r
}
