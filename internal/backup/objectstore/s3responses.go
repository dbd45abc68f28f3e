package objectstore

import (
	"bytes"
	"encoding/xml"
	"errors"
	"io"
	"net/http"
	"strings"
)

// maxPrologBytes limits the search for a response's root element.
const maxPrologBytes = 64 << 10

var (
	errForeignOK       = errors.New("status 200 came without an S3 result; check the endpoint and any proxy")
	errForeignNotFound = errors.New("status 404 came without an S3 error; check the endpoint and any proxy")
)

// checkedTransport fails a request that something other than the store has responded to, such as a
// proxy with a maintenance page. The library would take any well-formed page for an empty listing or
// a completed deletion, and any 404 for a missing object.
type checkedTransport struct{ http.RoundTripper }

func (t checkedTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := t.RoundTripper.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	switch {
	case response.StatusCode == http.StatusOK && !isResultOf(request, response):
		err = errForeignOK
	case response.StatusCode == http.StatusNotFound && rootElement(response) != "Error":
		err = errForeignNotFound
	default:
		return response, nil
	}
	_ = response.Body.Close() // the request has already failed
	return nil, err
}

// isResultOf checks only a part of the root element's name. Compatible servers differ in the rest of
// it, in the namespace and in the content type, and some omit fields such as IsTruncated and KeyCount.
func isResultOf(request *http.Request, response *http.Response) bool {
	switch query := request.URL.Query(); {
	case query.Has("list-type"):
		root := rootElement(response)
		return strings.Contains(root, "List") && root != "ListAllMyBucketsResult"
	case query.Has("delete"):
		return strings.Contains(rootElement(response), "Delete")
	}
	return !isWebPage(response)
}

// isWebPage is false for every object of a backup, because none starts with a tag.
func isWebPage(response *http.Response) bool {
	const html = "text/html"
	return strings.HasPrefix(response.Header.Get("Content-Type"), html) &&
		strings.HasPrefix(http.DetectContentType([]byte("<"+rootElement(response)+">")), html)
}

// rootElement returns the name of the element that the body starts with, or "" if there is none. The
// whole body remains readable.
func rootElement(response *http.Response) string {
	body, consumed := response.Body, new(bytes.Buffer)
	response.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(consumed, body), body}
	decoder := xml.NewDecoder(io.TeeReader(io.LimitReader(body, maxPrologBytes), consumed))
	decoder.Strict = false // HTML has attributes without quotes
	for {
		token, err := decoder.RawToken()
		if element, ok := token.(xml.StartElement); ok {
			return element.Name.Local
		}
		if text, _ := token.(xml.CharData); err != nil || len(bytes.Trim(text, "\ufeff \t\r\n")) > 0 {
			return ""
		}
	}
}
