package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"io"
	"net/http"

	"github.com/kvonce/kvonce/bench/breadth/protocol"
)

type kvonceHTTP struct{ api }

func openKvonceHTTP(job protocol.Job) (store, error) {
	return kvonceHTTP{api{url: "http://" + job.Endpoint, addHeaders: deduplicateWrite}}, nil
}

func deduplicateWrite(request *http.Request) {
	if request.Method != http.MethodGet {
		request.Header.Set("Idempotency-Key", rand.Text())
	}
}

func (k kvonceHTTP) put(ctx context.Context, key string, value []byte) error {
	_, err := k.read(ctx, http.MethodPut, "/v1/kv/"+key, value)
	return err
}

func (k kvonceHTTP) get(ctx context.Context, key string) ([]byte, error) {
	return k.read(ctx, http.MethodGet, "/v1/kv/"+key, nil)
}

func (k kvonceHTTP) putAll(ctx context.Context, keys []string, value []byte) error {
	return k.postJSON(ctx, "/v1/txn", kvonceTxn(keys, value), nil)
}

func kvonceTxn(keys []string, value []byte) object {
	var ops []object
	for _, key := range keys {
		ops = append(ops, object{"put": object{"key": key, "value": string(value)}})
	}
	return object{"then": ops}
}

func (k kvonceHTTP) list(ctx context.Context, prefix string) (keys int, err error) {
	for path := "/v1/kv?prefix=" + prefix; path != ""; {
		body, err := k.read(ctx, http.MethodGet, path, nil)
		if err != nil {
			return 0, err
		}
		var page struct {
			Keys []struct{ Key, Value string }
			Next string
		}
		if err := json.Unmarshal(body, &page); err != nil {
			return 0, err
		}
		keys += len(page.Keys)
		path = page.Next
	}
	return keys, nil
}

func (k kvonceHTTP) watch(ctx context.Context, key string) (nextValue, error) {
	stream, err := k.open(ctx, http.MethodGet, "/v1/watch?key="+key, nil)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = stream.Close() })
	lines := bufio.NewScanner(stream)
	if _, err := nextServerSentEvent(lines); err != nil { // the start event
		return nil, err
	}
	return func() ([]byte, error) {
		for {
			event, err := nextServerSentEvent(lines)
			if err != nil {
				return nil, err
			}
			if len(event.Events) > 0 {
				return []byte(event.Events[0].Value), nil
			}
		}
	}, nil
}

type serverSentEvent struct{ Events []struct{ Value string } }

func nextServerSentEvent(lines *bufio.Scanner) (event serverSentEvent, err error) {
	for lines.Scan() {
		if data, ok := bytes.CutPrefix(lines.Bytes(), []byte("data:")); ok {
			err := json.Unmarshal(data, &event)
			return event, err
		}
	}
	return event, cmp.Or(lines.Err(), io.ErrUnexpectedEOF)
}
