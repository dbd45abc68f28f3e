package dedup

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/workload"
)

// etcdMarkers uses marker keys without a lease, so etcd does no work for expiry.
type etcdMarkers struct{ *clientv3.Client }

func newEtcdMarkers(c *cluster.Cluster) workload.Processor {
	return etcdMarkers{c.Clients[0].(cluster.EtcdStore).Client}
}

func (e etcdMarkers) Process(ctx context.Context, key, account string, content []byte) (bool, error) {
	r, err := e.Txn(ctx).If(clientv3.Compare(clientv3.CreateRevision(key), "=", 0)).
		Then(clientv3.OpPut(key, "ok"), clientv3.OpPut(account, string(content))).Commit()
	return err == nil && !r.Succeeded, err
}

// ProcessBatch nests a transaction for each message in one request. etcd rejects a request that
// could write a key twice, so a repeated account, which is rare, starts another.
func (e etcdMarkers) ProcessBatch(ctx context.Context, batch []workload.Delivery) (duplicates []bool, err error) {
	for len(duplicates) < len(batch) {
		ops, written := make([]clientv3.Op, 0, len(batch)), make(map[string]bool, len(batch))
		for _, d := range batch[len(duplicates):] {
			key, account := d.Key(), d.Account()
			if written[account] {
				break
			}
			written[account] = true
			ops = append(ops, clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(key), "=", 0)},
				[]clientv3.Op{clientv3.OpPut(key, "ok"), clientv3.OpPut(account, string(d.Content()))}, nil))
		}
		r, err := e.Txn(ctx).Then(ops...).Commit()
		if err != nil {
			return nil, err
		}
		for _, nested := range r.Responses {
			duplicates = append(duplicates, !nested.GetResponseTxn().GetSucceeded())
		}
	}
	return duplicates, nil
}

func (e etcdMarkers) Read(ctx context.Context, account string) ([]byte, error) {
	r, err := e.Get(ctx, account)
	if err != nil || len(r.Kvs) == 0 {
		return nil, err
	}
	return r.Kvs[0].Value, nil
}
