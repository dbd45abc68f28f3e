package cluster

import (
	"bytes"
	"context"
	"crypto/rand"
	"log/slog"
	"net/http"
	"sync"

	"github.com/kvonce/kvonce/bench/internal/program"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/fsm"
)

// Kvonce is the working tree's version of kvonce.
var Kvonce = System{
	Name: "kvonce", Server: program.Kvnode, FeatureLevel: fsm.FeatureLevel, HTTPService: HTTPService,
	RetriesWrites: true, HTTPPut: kvonceHTTPPut, flags: kvonceFlags, open: openKvonce,
}

func kvonceFlags(c Config, node int) []string {
	flags := []string{
		"--id=" + NodeID(node), "--data-dir=" + c.DataDir(node), "--initial-cluster=" + c.Members(""),
		"--listen-client=" + c.Address(node, ClientService), "--listen-http=" + c.Address(node, HTTPService),
		"--listen-raft=" + c.Address(node, peerService), "--advertise-raft=" + c.advertisedToPeers(node),
	}
	if c.TLS != nil {
		flags = append(flags, "--tls-cert="+c.TLS.Certificate, "--tls-key="+c.TLS.Key, "--tls-ca="+c.TLS.CA)
	}
	return flags
}

// kvonceHTTPPut builds a write request with an Idempotency-Key header, which the Python and
// TypeScript clients send with every write.
func kvonceHTTPPut(ctx context.Context, node, key string) (*http.Request, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPut, node+"/v1/kv/"+key, bytes.NewReader(Value))
	if err == nil {
		request.Header.Set("Idempotency-Key", rand.Text())
	}
	return request, err
}

// KvonceStore is a [Store] that uses kvonce's Go client.
type KvonceStore struct{ Client *client.Client }

func openKvonce(endpoints []string, security *TLS, token string) (Store, error) {
	options := []client.Option{client.WithEndpoints(endpoints...), client.WithLogger(slog.New(slog.DiscardHandler))}
	if security != nil {
		options = append(options, client.WithTLS(security.Client))
	}
	if token != "" {
		options = append(options, client.WithToken(token))
	}
	c, err := client.Open(context.Background(), options...)
	return KvonceStore{c}, err
}

// Put implements [Store].
func (k KvonceStore) Put(ctx context.Context, key string, value []byte) error {
	_, err := k.Client.Put(ctx, key, value)
	return err
}

// Version implements [Store].
func (k KvonceStore) Version(ctx context.Context, key string) (int64, error) {
	entry, err := k.Client.Get(ctx, key)
	return int64(entry.Version), err
}

// PutAll implements [Store].
func (k KvonceStore) PutAll(ctx context.Context, keys []string, value []byte) error {
	var ops []client.Op
	for _, key := range keys {
		ops = append(ops, client.OpPut(key, value))
	}
	_, err := k.Client.Txn().Then(ops...).Commit(ctx)
	return err
}

// DeletePrefix implements [Store].
func (k KvonceStore) DeletePrefix(ctx context.Context, prefix string) error {
	_, err := k.Client.DeletePrefix(ctx, prefix)
	return err
}

// Watch implements [Store].
func (k KvonceStore) Watch(ctx context.Context, prefix string, established func()) error {
	established = sync.OnceFunc(established)
	for _, err := range k.Client.Watch(ctx, prefix, client.WatchPrefix(), client.WatchProgress()) {
		if err != nil {
			return err
		}
		established()
	}
	return ctx.Err()
}

// Status implements [Store].
func (k KvonceStore) Status(ctx context.Context, endpoint string) (Status, error) {
	s, err := k.Client.Status(ctx, endpoint)
	return Status{
		Ready: s.GetReady(), Leads: s.GetRole() == "leader", Term: s.GetTerm(), AppliedIndex: s.GetAppliedIndex(),
		Revision: int64(s.GetRevision()), FeatureLevel: s.GetFeatureLevel(),
	}, err
}

// Close implements [Store].
func (k KvonceStore) Close() {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_ = k.Client.Close(ctx) // The context is cancelled so that Close does not wait. The cluster is stopping anyway.
}
