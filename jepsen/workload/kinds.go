package workload

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

// Workload is one kind of traffic.
type Workload struct {
	Name string
	// Options are passed to the workload's clients.
	Options []client.Option
	// Step performs one operation.
	Step func(ctx context.Context, w *Worker)
	// Final reads all data once more after all workers have stopped. It is retried until it
	// succeeds.
	Final func(ctx context.Context, w *Worker) error
}

// The Appends workload uses one group of lists at a time. It switches to a new group every
// opsPerListGroup operations, so that the lists stay short.
const (
	lists           = 6
	opsPerListGroup = 1200
)

// Appends returns a workload that appends unique elements to lists and reads the lists.
func Appends() Workload {
	return appends("append", func(w *Worker) client.Commands { return w.Client.Commands })
}

// OrderedAppends is like Appends, but its clients' requests are executed in the order in which they
// were sent.
func OrderedAppends() Workload {
	w := appends("ordered-append", func(w *Worker) client.Commands { return w.Client.Commands })
	w.Options = []client.Option{client.WithOrdered()}
	return w
}

// UnregisteredAppends is like Appends, but uses unregistered writes. Such a write is applied at
// most once, and its outcome stays unknown after a timeout.
func UnregisteredAppends() Workload {
	return appends("unregistered-append", func(w *Worker) client.Commands { return w.Client.Unregistered().Commands })
}

func appends(name string, commands func(*Worker) client.Commands) Workload {
	used := &keys{group: lists, uses: opsPerListGroup}
	return Workload{
		Name: name,
		Step: func(ctx context.Context, w *Worker) {
			key := fmt.Sprintf("%s/%d", name, used.pick(int(w.Random.Int64N(lists))))
			if w.Random.IntN(4) == 0 {
				w.list(ctx, key)
				return
			}
			element := w.unique()
			w.write(ctx, history.Operation{Kind: history.Append, Key: key, Argument: element}, func(ctx context.Context) (client.Meta, int64, error) {
				r, err := commands(w).Append(ctx, key, []byte(element+","))
				return r.Meta, int64(r.Length) / (unitLength + 1), err
			}, func(r client.Result) int64 { return int64(r.Ops[0].Length) / (unitLength + 1) })
		},
		Final: func(ctx context.Context, w *Worker) error {
			return used.each(func(i int) error { return w.list(ctx, fmt.Sprintf("%s/%d", name, i)) })
		},
	}
}

// list reads a list. One in four reads is serializable, and may return stale data.
func (w *Worker) list(ctx context.Context, key string) error {
	op := history.Operation{Kind: history.List, Key: key}
	var options []client.ReadOption
	if w.Random.IntN(4) == 0 && !w.final {
		op.Consistency = "serializable"
		options = append(options, client.Serializable())
	}
	_, err := w.read(ctx, op, func(ctx context.Context, op *history.Operation) (client.Meta, error) {
		r, err := w.Client.Get(ctx, key, options...)
		op.Answer = strings.TrimSuffix(string(r.Value), ",")
		return r.Meta, err
	})
	return err
}

// count reads a counter. A missing key counts as 0.
func (w *Worker) count(ctx context.Context, key string) error {
	_, err := w.read(ctx, history.Operation{Kind: history.Count, Key: key}, func(ctx context.Context, op *history.Operation) (client.Meta, error) {
		r, err := w.Client.Get(ctx, key)
		if err == nil {
			op.Number, err = strconv.ParseInt(string(r.Value), 10, 64)
		}
		return r.Meta, err
	})
	return err
}

// Counters increments a few counters and reads them.
func Counters() Workload {
	used := &keys{group: 3, uses: 5000}
	key := func(i int) string { return "counter/" + strconv.Itoa(i) }
	return Workload{
		Name: "counter",
		Step: func(ctx context.Context, w *Worker) {
			k := key(used.pick(w.Random.IntN(3)))
			if w.Random.IntN(5) == 0 {
				_ = w.count(ctx, k) // the result is recorded in the history
				return
			}
			w.write(ctx, history.Operation{Kind: history.Increment, Key: k, Argument: "1"}, func(ctx context.Context) (client.Meta, int64, error) {
				r, err := w.Client.Increment(ctx, k, 1)
				return r.Meta, r.Value, err
			}, func(r client.Result) int64 { return r.Ops[0].Number })
		},
		Final: func(ctx context.Context, w *Worker) error {
			return used.each(func(i int) error { return w.count(ctx, key(i)) })
		},
	}
}

// CopyCounters returns a workload that reads each Copier's counter at the end of a run, and
// generates no other traffic. The argument is the number of copiers.
func CopyCounters(copiers int) Workload {
	return Workload{
		Name: "copies",
		Step: func(ctx context.Context, _ *Worker) { <-ctx.Done() },
		Final: func(ctx context.Context, w *Worker) error {
			for i := range copiers {
				if err := w.count(ctx, CopyKey(i)); err != nil {
					return err
				}
			}
			return nil
		},
	}
}

// perRegister is the number of operations per register. It is small because the checking time grows
// exponentially with the number of concurrent operations.
const perRegister = 120

// Registers performs puts, gets, deletes and compare-and-swaps on a few keys.
func Registers() Workload {
	used := &keys{group: 4, uses: 4 * perRegister}
	key := func(i int) string { return "register/" + strconv.Itoa(i) }
	return Workload{
		Name: "register",
		Step: func(ctx context.Context, w *Worker) {
			w.register(ctx, key(used.pick(w.Random.IntN(4))))
		},
		Final: func(ctx context.Context, w *Worker) error {
			return used.each(func(i int) error { _, err := w.get(ctx, history.Get, key(i)); return err })
		},
	}
}

func (w *Worker) register(ctx context.Context, key string) {
	switch w.Random.IntN(8) {
	case 0, 1:
		w.put(ctx, key)
	case 2:
		w.remove(ctx, key)
	case 3, 4:
		w.compareAndSet(ctx, key)
	default:
		_, _ = w.get(ctx, history.Get, key) // the result is recorded in the history
	}
}

func (w *Worker) put(ctx context.Context, key string) {
	value := w.unique()
	w.write(ctx, history.Operation{Kind: history.Put, Key: key, Argument: value}, func(ctx context.Context) (client.Meta, int64, error) {
		r, err := w.Client.Put(ctx, key, []byte(value))
		return r.Meta, 0, err
	}, noNumber)
}

func (w *Worker) remove(ctx context.Context, key string) {
	w.write(ctx, history.Operation{Kind: history.Delete, Key: key}, func(ctx context.Context) (client.Meta, int64, error) {
		r, err := w.Client.Delete(ctx, key)
		return r.Meta, int64(r.Deleted), err
	}, func(r client.Result) int64 { return int64(r.Ops[0].Deleted) })
}

// passingKeyLifetime is the lifetime of the keys that the Passing workload writes.
const passingKeyLifetime = 300 * time.Millisecond

// Passing returns a workload that writes keys and deletes each one shortly afterwards, so that some
// keys are always about to be deleted.
func Passing() Workload {
	used := &keys{group: 1, uses: 1}
	key := func(i int) string { return "passing/" + strconv.Itoa(i) }
	return Workload{
		Name: "passing",
		Step: func(ctx context.Context, w *Worker) {
			k := key(used.pick(0))
			w.put(ctx, k)
			select {
			case <-time.After(passingKeyLifetime):
				w.remove(ctx, k)
			case <-ctx.Done():
			}
		},
		Final: func(ctx context.Context, w *Worker) error {
			return used.each(func(i int) error { _, err := w.get(ctx, history.Get, key(i)); return err })
		},
	}
}

// compareAndSet reads the key first, so that the comparison is likely to succeed.
func (w *Worker) compareAndSet(ctx context.Context, key string) {
	value := w.unique()
	seen, err := w.get(ctx, history.Get, key)
	if err != nil {
		return
	}
	op := history.Operation{Kind: history.CompareAndSet, Key: key, Argument: value, Expect: seen.Answer}
	condition := client.Value(key).Equals([]byte(seen.Answer))
	if seen.Absent {
		op.Kind, op.Expect = history.PutIfAbsent, ""
		condition = client.Absent(key)
	}
	w.write(ctx, op, func(ctx context.Context) (client.Meta, int64, error) {
		r, err := w.Client.CompareAndSwap(ctx, condition, []byte(value))
		return r.Meta, 0, err
	}, noNumber)
}

// setSize is the maximum number of keys in a set. A set of this size fits in one page of a scan.
const setSize = 600

// Sets returns a workload that writes unique keys and reads them by prefix.
func Sets() Workload {
	return sets("set", func(ctx context.Context, w *Worker, key string) {
		w.write(ctx, history.Operation{Kind: history.Put, Key: key}, func(ctx context.Context) (client.Meta, int64, error) {
			r, err := w.Client.Put(ctx, key, []byte("x"))
			return r.Meta, 0, err
		}, noNumber)
	})
}

// sets returns a workload like Sets that uses the put function to write each key.
func sets(name string, put func(ctx context.Context, w *Worker, key string)) Workload {
	used := &keys{group: 1, uses: setSize}
	prefix := func(i int) string { return name + "/" + strconv.Itoa(i) + "/" }
	return Workload{
		Name: name,
		Step: func(ctx context.Context, w *Worker) {
			p := prefix(used.pick(0))
			if w.Random.IntN(10) == 0 {
				_ = w.scan(ctx, p) // the result is recorded in the history
				return
			}
			put(ctx, w, p+w.unique())
		},
		Final: func(ctx context.Context, w *Worker) error {
			return used.each(func(i int) error { return w.scan(ctx, prefix(i)) })
		},
	}
}

// scan reads the first page of keys under prefix.
func (w *Worker) scan(ctx context.Context, prefix string) error {
	_, err := w.read(ctx, history.Operation{Kind: history.Scan, Key: prefix}, func(ctx context.Context, op *history.Operation) (client.Meta, error) {
		for page, err := range w.Client.Pages(ctx, prefix, prefixEnd(prefix)) {
			if err != nil {
				return client.Meta{}, err
			}
			var names []string
			for _, kv := range page.KeyValues {
				names = append(names, kv.Key)
			}
			op.Answer = strings.Join(names, ",")
			return page.Meta, nil
		}
		return client.Meta{}, nil
	})
	return err
}

// prefixEnd returns the exclusive range end for a prefix that ends with a slash.
func prefixEnd(prefix string) string { return strings.TrimSuffix(prefix, "/") + "0" }

// The number of accounts, and the initial balance of each.
const (
	accounts = 5
	balance  = 100
)

// Transfers moves money between accounts, and reads all balances atomically. Each transfer is a
// transaction that succeeds only if neither account has changed since it was read.
func Transfers() Workload {
	return Workload{
		Name: "transfer",
		Step: func(ctx context.Context, w *Worker) {
			held, revision, err := w.balances(ctx)
			if err != nil || w.Random.IntN(3) == 0 {
				return
			}
			from, to := w.Random.IntN(accounts), w.Random.IntN(accounts)
			amount := 1 + w.Random.Int64N(10)
			if from == to || len(held) < accounts || number(held[from]) < amount {
				return
			}
			a, b := held[from], held[to]
			txn := w.Client.Txn().If(client.ModRevision(a.Key).Equals(a.ModRevision), client.ModRevision(b.Key).Equals(b.ModRevision)).
				Then(client.OpIncrement(a.Key, -amount), client.OpIncrement(b.Key, amount))
			w.write(ctx, history.Operation{Kind: history.Transfer, Key: "bank", Argument: fmt.Sprintf("%s>%s:%d", a.Key, b.Key, amount), Expect: strconv.FormatUint(revision, 10)},
				func(ctx context.Context) (client.Meta, int64, error) {
					r, err := txn.Commit(ctx)
					if err == nil {
						err = compareError(r)
					}
					return r.Meta, 0, err
				}, noNumber)
		},
		Final: func(ctx context.Context, w *Worker) error { _, _, err := w.balances(ctx); return err },
	}
}

func number(kv client.KeyValue) int64 {
	n, _ := strconv.ParseInt(string(kv.Value), 10, 64) // an invalid value counts as an empty account
	return n
}

// balances reads all accounts in one page, which is a consistent view at one revision. It creates
// the accounts if they do not exist.
func (w *Worker) balances(ctx context.Context) (held []client.KeyValue, revision uint64, err error) {
	op := history.Operation{Kind: history.Balances, Key: "bank"}
	op, err = w.read(ctx, op, func(ctx context.Context, op *history.Operation) (client.Meta, error) {
		for page, err := range w.Client.Pages(ctx, "bank/", "bank0") {
			if err != nil {
				return client.Meta{}, err
			}
			held = page.KeyValues
			var all []string
			for _, kv := range held {
				all = append(all, kv.Key+"="+string(kv.Value))
			}
			op.Answer, op.Absent = strings.Join(all, ","), len(held) == 0
			return page.Meta, nil
		}
		return client.Meta{}, nil
	})
	if err != nil || len(held) > 0 {
		return held, op.Revision, err
	}
	txn := w.Client.Txn().If(client.Absent("bank/0"))
	for i := range accounts {
		txn = txn.Then(client.OpPut("bank/"+strconv.Itoa(i), []byte(strconv.Itoa(balance))))
	}
	opening, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_, err = txn.Commit(opening)
	return nil, 0, err
}

// Churn increments counters through clients that live for one or two operations. Some clients are
// closed, and the others are left to expire.
func Churn(open func(context.Context, ...client.Option) (*client.Client, error)) Workload {
	counters := Counters()
	return Workload{
		Name: "churn",
		Step: func(ctx context.Context, w *Worker) {
			c, err := open(ctx, client.WithTTL(5*time.Second), client.WithName("churn"))
			if err != nil {
				return
			}
			own := *w
			own.Client = c
			for range 1 + w.Random.IntN(2) {
				counters.Step(ctx, &own)
			}
			w.uniqueCount = own.uniqueCount
			closeTimeout := time.Second
			if w.Random.IntN(3) == 0 {
				closeTimeout = 0 // exit without notifying the cluster
			}
			closing, cancel := context.WithTimeout(ctx, closeTimeout)
			defer cancel()
			_ = c.Close(closing) // unresolved writes are recorded as unknown
		},
		Final: counters.Final,
	}
}
