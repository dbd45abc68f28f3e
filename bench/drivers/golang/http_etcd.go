package main

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvonce/kvonce/bench/breadth/protocol"
)

// etcdHTTP uses etcd's JSON gateway. It takes keys and values in base64, which is how Go encodes
// a []byte.
type etcdHTTP struct{ api }

type etcdEntry struct{ Key, Value []byte }

func openEtcdHTTP(job protocol.Job) (store, error) {
	return etcdHTTP{api{url: "http://" + job.Endpoint}}, nil
}

func (e etcdHTTP) put(ctx context.Context, key string, value []byte) error {
	return e.postJSON(ctx, "/v3/kv/put", object{"key": []byte(key), "value": value}, nil)
}

func (e etcdHTTP) get(ctx context.Context, key string) ([]byte, error) {
	var response struct{ Kvs []etcdEntry }
	err := e.postJSON(ctx, "/v3/kv/range", object{"key": []byte(key)}, &response)
	if err != nil || len(response.Kvs) == 0 {
		return nil, err
	}
	return response.Kvs[0].Value, nil
}

func (e etcdHTTP) putAll(ctx context.Context, keys []string, value []byte) error {
	var ops []object
	for _, key := range keys {
		ops = append(ops, object{"request_put": object{"key": []byte(key), "value": value}})
	}
	return e.postJSON(ctx, "/v3/kv/txn", object{"success": ops}, nil)
}

func (e etcdHTTP) list(ctx context.Context, prefix string) (int, error) {
	request := object{"key": []byte(prefix), "range_end": []byte(clientv3.GetPrefixRangeEnd(prefix))}
	var response struct{ Kvs []etcdEntry }
	err := e.postJSON(ctx, "/v3/kv/range", request, &response)
	return len(response.Kvs), err
}

func (e etcdHTTP) watch(ctx context.Context, key string) (nextValue, error) {
	request, err := json.Marshal(object{"create_request": object{"key": []byte(key)}})
	if err != nil {
		return nil, err
	}
	stream, err := e.open(ctx, http.MethodPost, "/v3/watch", request)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = stream.Close() })
	responses := json.NewDecoder(stream)
	if err := responses.Decode(new(object)); err != nil { // reports that the watch was created
		return nil, err
	}
	return func() ([]byte, error) {
		var response struct {
			Result struct{ Events []struct{ Kv etcdEntry } }
		}
		if err := responses.Decode(&response); err != nil {
			return nil, err
		}
		if len(response.Result.Events) == 0 {
			return nil, errors.New("the watch sent a response without events")
		}
		return response.Result.Events[0].Kv.Value, nil
	}, nil
}
