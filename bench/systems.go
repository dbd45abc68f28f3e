package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/kvonce/kvonce/client"
)

// systems lists the compared systems. Ratios divide the first by the second.
var systems = []system{
	{name: "kvonce", module: "..", source: "./cmd/kvnode", flags: kvonceFlags, open: openKvonce,
		httpPut: kvonceHTTPPut, httpService: 2, retriesWrites: true},
	{name: "etcd", module: ".", source: "go.etcd.io/etcd/server/v3", flags: etcdFlags, open: openEtcd,
		httpPut: etcdHTTPPut},
}

// etcdSecureHTTPService selects the port of etcd's HTTP server in a cluster with TLS.
const etcdSecureHTTPService = 2

var errNotReady = errors.New("the node is not ready")

// members returns the value of --initial-cluster, a flag that both systems have.
func members(scheme string, port func(node, service int) string) string {
	var list []string
	for i := range nodes {
		list = append(list, fmt.Sprintf("n%d=%s%s", i, scheme, port(i, 1)))
	}
	return strings.Join(list, ",")
}

func kvonceFlags(node int, dir string, port func(node, service int) string, e *encryption) []string {
	flags := []string{fmt.Sprintf("--id=n%d", node), "--data-dir=" + dir, "--initial-cluster=" + members("", port),
		"--listen-client=" + port(node, 0), "--listen-raft=" + port(node, 1), "--listen-http=" + port(node, 2),
		"--advertise-raft=" + port(node, 1)}
	if e != nil {
		flags = append(flags, "--tls-cert="+e.certificate, "--tls-key="+e.key, "--tls-ca="+e.ca)
	}
	return flags
}

func etcdFlags(node int, dir string, port func(node, service int) string, e *encryption) []string {
	scheme := "http://"
	if e != nil {
		scheme = "https://"
	}
	forClients, forPeers := scheme+port(node, 0), scheme+port(node, 1)
	flags := []string{fmt.Sprintf("--name=n%d", node), "--data-dir=" + dir, "--initial-cluster=" + members(scheme, port),
		"--listen-client-urls=" + forClients, "--advertise-client-urls=" + forClients,
		"--listen-peer-urls=" + forPeers, "--initial-advertise-peer-urls=" + forPeers}
	if e != nil {
		// If gRPC and HTTP share a TLS port, etcd serves gRPC through net/http, which is slower.
		flags = append(flags, "--listen-client-http-urls="+scheme+port(node, etcdSecureHTTPService))
		flags = append(flags, "--cert-file="+e.certificate, "--key-file="+e.key,
			"--peer-cert-file="+e.certificate, "--peer-key-file="+e.key, "--peer-trusted-ca-file="+e.ca, "--peer-client-cert-auth")
	}
	return flags
}

type kvonce struct{ *client.Client }

func openKvonce(endpoints []string, e *encryption) (store, error) {
	options := []client.Option{client.WithEndpoints(endpoints...), client.WithLogger(slog.New(slog.DiscardHandler))}
	if e != nil {
		options = append(options, client.WithTLS(e.client))
		if e.token != "" {
			options = append(options, client.WithToken(e.token))
		}
	}
	c, err := client.Open(context.Background(), options...)
	return kvonce{c}, err
}

func (k kvonce) put(ctx context.Context, key string, value []byte) error {
	_, err := k.Put(ctx, key, value)
	return err
}

func (k kvonce) get(ctx context.Context, key string) error {
	_, err := k.Get(ctx, key)
	return err
}

func (k kvonce) version(ctx context.Context, key string) (int64, error) {
	entry, err := k.Get(ctx, key)
	return int64(entry.Version), err
}

func (k kvonce) putAll(ctx context.Context, keys []string, value []byte) error {
	var ops []client.Op
	for _, key := range keys {
		ops = append(ops, client.OpPut(key, value))
	}
	_, err := k.Txn().Then(ops...).Commit(ctx)
	return err
}

func (k kvonce) deleteMany(ctx context.Context) error {
	_, err := k.DeletePrefix(ctx, prefix)
	return err
}

func (k kvonce) checkReady(ctx context.Context, endpoint string) error {
	s, err := k.Status(ctx, endpoint)
	if err == nil && !s.GetReady() {
		err = errNotReady
	}
	return err
}

func (k kvonce) isLeader(ctx context.Context, endpoint string) (bool, error) {
	s, err := k.Status(ctx, endpoint)
	return s.GetRole() == "leader", err
}

func (k kvonce) close() {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_ = k.Close(ctx) // The context is cancelled so that Close does not wait. The cluster is stopping anyway.
}

type etcd struct{ *clientv3.Client }

func openEtcd(endpoints []string, e *encryption) (store, error) {
	config := clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()}
	if e != nil {
		config.TLS, config.Token = e.client, e.token
	}
	c, err := clientv3.New(config)
	return etcd{c}, err
}

func (e etcd) put(ctx context.Context, key string, value []byte) error {
	_, err := e.Put(ctx, key, string(value))
	return err
}

func (e etcd) get(ctx context.Context, key string) error {
	_, err := e.Get(ctx, key)
	return err
}

func (e etcd) version(ctx context.Context, key string) (int64, error) {
	response, err := e.Get(ctx, key)
	if err != nil {
		return 0, err
	}
	if len(response.Kvs) == 0 {
		return 0, fmt.Errorf("the key %q does not exist", key)
	}
	return response.Kvs[0].Version, nil
}

func (e etcd) putAll(ctx context.Context, keys []string, value []byte) error {
	var ops []clientv3.Op
	for _, key := range keys {
		ops = append(ops, clientv3.OpPut(key, string(value)))
	}
	_, err := e.Txn(ctx).Then(ops...).Commit()
	return err
}

func (e etcd) deleteMany(ctx context.Context) error {
	_, err := e.Delete(ctx, prefix, clientv3.WithPrefix())
	return err
}

// checkReady returns an error unless the node is ready. It also fails if the node has not joined
// its cluster yet, because etcd does not respond to clients until then.
func (e etcd) checkReady(ctx context.Context, endpoint string) error {
	s, err := e.Status(ctx, endpoint)
	if err == nil && s.Leader == 0 {
		err = errNotReady
	}
	return err
}

func (e etcd) isLeader(ctx context.Context, endpoint string) (bool, error) {
	s, err := e.Status(ctx, endpoint)
	return err == nil && s.Leader == s.Header.MemberId, err
}

func (e etcd) close() { _ = e.Close() } // The error is irrelevant, because the cluster is stopping too.
