package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
)

// connections keeps one connection for each call in flight.
var connections = &http.Transport{MaxIdleConnsPerHost: 100}

// api is the HTTP API of one node.
type api struct {
	url string
	// addHeaders, if set, completes each request.
	addHeaders func(*http.Request)
}

// open returns the body of a successful response, which the caller must close.
func (a api) open(ctx context.Context, method, path string, body []byte) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, a.url+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if a.addHeaders != nil {
		a.addHeaders(request)
	}
	response, err := connections.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode >= http.StatusMultipleChoices {
		defer response.Body.Close()
		problem, _ := io.ReadAll(response.Body) // best effort: only for the error message
		return nil, fmt.Errorf("%s: %s", response.Status, problem)
	}
	return response.Body, nil
}

func (a api) read(ctx context.Context, method, path string, body []byte) ([]byte, error) {
	response, err := a.open(ctx, method, path, body)
	if err != nil {
		return nil, err
	}
	defer response.Close()
	return io.ReadAll(response)
}

// object is a JSON object in a request.
type object = map[string]any

// postJSON decodes the response into result, unless that is nil.
func (a api) postJSON(ctx context.Context, path string, request object, result any) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	response, err := a.read(ctx, http.MethodPost, path, body)
	if err != nil || result == nil {
		return err
	}
	return json.Unmarshal(response, result)
}
