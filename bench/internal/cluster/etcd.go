package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/kvonce/kvonce/bench/internal/program"
)

// Etcd is the version of etcd that this module requires. Without TLS, its gRPC port also serves its
// JSON gateway.
var Etcd = System{
	Name: "etcd", Server: program.Etcd, HTTPService: ClientService,
	HTTPPut: etcdHTTPPut, flags: etcdFlags, open: openEtcd,
}

func etcdFlags(c Config, node int) []string {
	scheme := "http://"
	if c.TLS != nil {
		scheme = "https://"
	}
	forClients := scheme + c.Address(node, ClientService)
	flags := []string{
		"--name=" + NodeID(node), "--data-dir=" + c.DataDir(node), "--initial-cluster=" + c.Members(scheme),
		"--listen-client-urls=" + forClients, "--advertise-client-urls=" + forClients,
		"--listen-peer-urls=" + scheme + c.Address(node, peerService),
		"--initial-advertise-peer-urls=" + scheme + c.advertisedToPeers(node),
	}
	if c.TLS == nil {
		return flags
	}
	return append(flags,
		// If gRPC and HTTP share a TLS port, etcd serves gRPC through net/http, which is slower.
		"--listen-client-http-urls="+scheme+c.Address(node, HTTPService),
		"--cert-file="+c.TLS.Certificate, "--key-file="+c.TLS.Key,
		"--peer-cert-file="+c.TLS.Certificate, "--peer-key-file="+c.TLS.Key,
		"--peer-trusted-ca-file="+c.TLS.CA, "--peer-client-cert-auth")
}

func etcdHTTPPut(ctx context.Context, node, key string) (*http.Request, error) {
	body, err := json.Marshal(map[string][]byte{"key": []byte(key), "value": Value})
	if err != nil {
		return nil, err
	}
	return http.NewRequestWithContext(ctx, http.MethodPost, node+"/v3/kv/put", bytes.NewReader(body))
}

// EtcdStore is a [Store] that uses etcd's Go client.
type EtcdStore struct{ Client *clientv3.Client }

func openEtcd(endpoints []string, security *TLS, token string) (Store, error) {
	config := clientv3.Config{Endpoints: endpoints, Token: token, Logger: zap.NewNop()}
	if security != nil {
		config.TLS = security.Client
	}
	c, err := clientv3.New(config)
	return EtcdStore{c}, err
}

// Put implements [Store].
func (e EtcdStore) Put(ctx context.Context, key string, value []byte) error {
	_, err := e.Client.Put(ctx, key, string(value))
	return err
}

// Version implements [Store].
func (e EtcdStore) Version(ctx context.Context, key string) (int64, error) {
	response, err := e.Client.Get(ctx, key)
	if err != nil {
		return 0, err
	}
	if len(response.Kvs) == 0 {
		return 0, fmt.Errorf("the key %q does not exist", key)
	}
	return response.Kvs[0].Version, nil
}

// PutAll implements [Store].
func (e EtcdStore) PutAll(ctx context.Context, keys []string, value []byte) error {
	var ops []clientv3.Op
	for _, key := range keys {
		ops = append(ops, clientv3.OpPut(key, string(value)))
	}
	_, err := e.Client.Txn(ctx).Then(ops...).Commit()
	return err
}

// DeletePrefix implements [Store].
func (e EtcdStore) DeletePrefix(ctx context.Context, prefix string) error {
	_, err := e.Client.Delete(ctx, prefix, clientv3.WithPrefix())
	return err
}

// Watch implements [Store].
func (e EtcdStore) Watch(ctx context.Context, prefix string, established func()) error {
	for response := range e.Client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify()) {
		if err := response.Err(); err != nil {
			return err
		}
		if response.Created {
			established()
		}
	}
	return ctx.Err()
}

// Status implements [Store]. It fails if the node has not joined its cluster yet, because etcd does
// not respond to clients until then.
func (e EtcdStore) Status(ctx context.Context, endpoint string) (Status, error) {
	s, err := e.Client.Status(ctx, endpoint)
	if err != nil {
		return Status{}, err
	}
	return Status{
		Ready: s.Leader != 0, Leads: s.Leader == s.Header.MemberId, Term: s.RaftTerm, AppliedIndex: s.RaftAppliedIndex,
		Revision: s.Header.Revision,
	}, nil
}

// Close implements [Store].
func (e EtcdStore) Close() { _ = e.Client.Close() } // The error is irrelevant, because the cluster is stopping too.
