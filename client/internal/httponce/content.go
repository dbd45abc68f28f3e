package httponce

import (
	"bytes"
	"crypto/sha256"
	"io"
	"maps"
	"mime"
	"mime/multipart"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/internal/wire/jsonsyntax"
)

// Fingerprint returns the hash that a request and its retries have in common, or responds with an
// error and returns false.
func (r *Request) Fingerprint() ([]byte, bool) {
	if r.FingerprintFunc != nil {
		var data []byte
		var err error
		r.inspect(func() { data, err = r.FingerprintFunc(r.HTTP, r.Body) })
		if err != nil {
			r.WriteRefused(invalid("cannot fingerprint the request: %v", err))
		}
		sum := sha256.Sum256(data)
		return sum[:], err == nil
	}
	content := canonicalContent(r.HTTP, r.Body)
	if r.KeyFunc != nil { // the message key does not include the method
		content = idempotencykey.Joined([]byte(r.HTTP.Method), content)
	}
	return idempotencykey.Identity(r.HTTP, idempotencykey.Path(r.HTTP), content, r.Deciding...), true
}

// hasParsedForm reports whether an outer handler has parsed the body as a form.
func hasParsedForm(r *http.Request) bool {
	return len(r.PostForm) > 0 || (r.MultipartForm != nil && len(r.MultipartForm.File) > 0)
}

// canonicalContent returns the request's content type and body in canonical form, because a client
// may encode a form or JSON differently when it retries. It also handles a form that an outer
// handler has already parsed.
func canonicalContent(r *http.Request, body []byte) []byte {
	header := r.Header.Get("Content-Type")
	mediaType, parameters, err := mime.ParseMediaType(header)
	if err != nil {
		mediaType = header
	}
	// This condition is also true for an empty body of unknown length.
	missing := len(body) == 0 && r.ContentLength != 0
	content := body
	switch {
	case missing && hasParsedForm(r):
		content, err = formContent(r.PostForm, r.MultipartForm)
	case mediaType == "application/x-www-form-urlencoded":
		var form url.Values
		if form, err = url.ParseQuery(string(body)); err == nil {
			content, err = formContent(form, nil)
		}
	case mediaType == "multipart/form-data":
		content, err = multipartContent(body, parameters["boundary"])
	case mediaType == "application/json" || strings.HasSuffix(mediaType, "+json"):
		content, err = jsonsyntax.Canonical(body)
	}
	if err != nil {
		content = body // The body is not valid for its content type, so compare the raw bytes.
	}
	return idempotencykey.Joined([]byte(mediaType), []byte(r.Header.Get("Content-Encoding")), content)
}

func multipartContent(body []byte, boundary string) ([]byte, error) {
	parts, err := multipart.NewReader(bytes.NewReader(body), boundary).ReadForm(int64(len(body)))
	if err != nil {
		return nil, err
	}
	defer func() { _ = parts.RemoveAll() }() // The form is entirely in memory, so there are no files to remove.
	return formContent(parts.Value, parts)
}

// formContent encodes the fields of a form, sorted by name, followed by its files, if any.
func formContent(fields url.Values, parts *multipart.Form) ([]byte, error) {
	content := [][]byte{[]byte(fields.Encode())}
	if parts == nil {
		return idempotencykey.Joined(content...), nil
	}
	for _, name := range slices.Sorted(maps.Keys(parts.File)) {
		for _, f := range parts.File[name] {
			sum, err := hashOf(f)
			if err != nil {
				return nil, err
			}
			content = append(content, []byte(name), []byte(f.Filename), []byte(f.Header.Get("Content-Type")), sum)
		}
	}
	return idempotencykey.Joined(content...), nil
}

func hashOf(f *multipart.FileHeader) ([]byte, error) {
	file, err := f.Open()
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }() // the file was only read
	hash := sha256.New()
	_, err = io.Copy(hash, file)
	return hash.Sum(nil), err
}
