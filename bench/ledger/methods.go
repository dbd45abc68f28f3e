package ledger

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/client"
)

const (
	payer         = "payer"
	payees        = 1000
	historyPrefix = "history/"
	// counterKey numbers the entries for the methods that read first. One counter suffices, because
	// every transfer has the same payer.
	counterKey = "transfers"
)

// method is one way to change two balances and write two entries in commit order.
type method struct {
	name   string
	system cluster.System
	open   openFunc
}

type openFunc func(context.Context, *cluster.Cluster) (ledger, error)

// ledger is a method on a running cluster.
type ledger struct {
	transfer     harness.Request
	countEntries func(context.Context) (int64, error)
	close        func()
}

// methods starts with the method that the others are compared with.
var methods = []method{
	{"`put_next`", cluster.Kvonce, kvonceLedger(kvonce.transferWithPutNext)},
	{"`put_next` with a journal and `Recall`", cluster.Kvonce, journaledLedger},
	{"A read before each write", cluster.Kvonce, kvonceLedger(kvonce.transferAfterRead)},
	{"etcd's STM", cluster.Etcd, etcdLedger},
}

type kvonce struct{ *client.Client }

type etcd struct{ *clientv3.Client }

func payeeOf(transfer int64) string { return fmt.Sprint("payee-", transfer%payees) }

func balanceKey(account string) string { return "balance/" + account }

func historyOf(account string) string { return historyPrefix + account + "/" }

func entryKey(account string, number int64) string {
	return fmt.Sprintf("%s%020d", historyOf(account), number)
}

// moveMoney returns a transaction that changes the balances of the payer and a payee.
func moveMoney(c client.Commands, payee string) *client.Txn {
	return c.Txn().Then(client.OpIncrement(balanceKey(payer), -1), client.OpIncrement(balanceKey(payee), 1))
}

func commitWithPutNext(ctx context.Context, c client.Commands, payee string) error {
	txn := moveMoney(c, payee).Then(
		client.OpPutNext(historyOf(payer), cluster.Value),
		client.OpPutNext(historyOf(payee), cluster.Value),
	)
	_, err := txn.Commit(ctx)
	return err
}

func (k kvonce) transferWithPutNext(ctx context.Context, i int64) error {
	return commitWithPutNext(ctx, k.Commands, payeeOf(i))
}

func (k kvonce) transferWithLabel(ctx context.Context, i int64) error {
	label := strconv.FormatInt(i, 10)
	if _, found, err := k.Recall(ctx, label); found {
		return err
	}
	return commitWithPutNext(ctx, k.Labeled(label), payeeOf(i))
}

// transferAfterRead starts again at once if another writer has taken the entries' number.
func (k kvonce) transferAfterRead(ctx context.Context, i int64) error {
	payee := payeeOf(i)
	for {
		counter, err := k.Get(ctx, counterKey)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			return err
		}
		number := int64(counter.Version)
		r, err := moveMoney(k.Commands, payee).If(client.Version(counterKey).Equals(counter.Version)).Then(
			client.OpIncrement(counterKey, 1),
			client.OpPut(entryKey(payer, number), cluster.Value),
			client.OpPut(entryKey(payee, number), cluster.Value),
		).Commit(ctx)
		if err != nil || r.Succeeded {
			return err
		}
	}
}

func (k kvonce) countEntries(ctx context.Context) (count int64, err error) {
	for page, err := range k.Pages(ctx, historyPrefix, client.PrefixEnd(historyPrefix), client.KeysOnly()) {
		if err != nil {
			return 0, err
		}
		count += int64(len(page.KeyValues))
	}
	return count, nil
}

func kvonceLedger(transfer func(kvonce, context.Context, int64) error) openFunc {
	return func(_ context.Context, c *cluster.Cluster) (ledger, error) {
		k := kvonce{c.KvonceClient()}
		request := func(ctx context.Context, i int64) error { return transfer(k, ctx, i) }
		return ledger{request, k.countEntries, func() {}}, nil
	}
}

func journaledLedger(ctx context.Context, c *cluster.Cluster) (ledger, error) {
	journal := filepath.Join(c.Dir, "journal")
	journaled, err := client.Open(ctx, client.WithEndpoints(c.Endpoints...), client.WithJournal(journal))
	k := kvonce{journaled}
	return ledger{k.transferWithLabel, k.countEntries, cluster.KvonceStore{Client: journaled}.Close}, err
}

func etcdLedger(_ context.Context, c *cluster.Cluster) (ledger, error) {
	e := etcd{c.Clients[0].(cluster.EtcdStore).Client}
	return ledger{e.transferWithSTM, e.countEntries, func() {}}, nil
}

// transferWithSTM prefetches its three keys, so that an attempt takes one read and one commit.
func (e etcd) transferWithSTM(ctx context.Context, i int64) error {
	payee := payeeOf(i)
	transfer := func(stm concurrency.STM) error {
		_, payerErr := incrementInSTM(stm, balanceKey(payer), -1)
		_, payeeErr := incrementInSTM(stm, balanceKey(payee), 1)
		number, counterErr := incrementInSTM(stm, counterKey, 1)
		stm.Put(entryKey(payer, number), string(cluster.Value))
		stm.Put(entryKey(payee, number), string(cluster.Value))
		return errors.Join(payerErr, payeeErr, counterErr)
	}
	prefetch := concurrency.WithPrefetch(balanceKey(payer), balanceKey(payee), counterKey)
	_, err := concurrency.NewSTM(e.Client, transfer, concurrency.WithAbortContext(ctx), prefetch)
	return err
}

func incrementInSTM(stm concurrency.STM, key string, delta int64) (int64, error) {
	number, err := strconv.ParseInt(cmp.Or(stm.Get(key), "0"), 10, 64)
	number += delta
	stm.Put(key, strconv.FormatInt(number, 10))
	return number, err
}

func (e etcd) countEntries(ctx context.Context) (int64, error) {
	r, err := e.Get(ctx, historyPrefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return 0, err
	}
	return r.Count, nil
}
