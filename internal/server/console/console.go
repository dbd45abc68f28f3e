// Package console serves the operator console, a set of static files. Its scripts call the public
// HTTP API with the viewer's credentials, so the files themselves require no authentication.
package console

import (
	"bytes"
	"embed"
	"net/http"
	"path"
	"time"
)

//go:embed static
var files embed.FS

// policy is the Content Security Policy. It requires Trusted Types but does not allow any Trusted
// Types policy, so the browser rejects every API call that parses a string as markup.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; " +
	"require-trusted-types-for 'script'; trusted-types 'none'"

// contentTypes is used instead of the machine's MIME table, because browsers reject a module that
// is served with the wrong type.
var contentTypes = map[string]string{".html": "text/html", ".css": "text/css", ".js": "text/javascript"}

// Serve responds with the file at a URL path, or with 404.
func Serve(w http.ResponseWriter, r *http.Request, urlPath string) {
	name := "static" + urlPath
	if urlPath == "/" {
		name += "index.html"
	}
	content, err := files.ReadFile(name) // fails for directories and for paths that are not normalized
	if err != nil {
		http.NotFound(w, r)
		return
	}
	h := w.Header()
	h.Set("Content-Type", contentTypes[path.Ext(name)]+"; charset=utf-8")
	h.Set("Content-Security-Policy", policy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cache-Control", "no-cache")
	http.ServeContent(w, r, name, time.Time{}, bytes.NewReader(content))
}
