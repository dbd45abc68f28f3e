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
	// Options are those of its clients.
	Options []client.Option
	// Step makes one operation.
	Step func(ctx context.Context, w *Worker)
	// Final reads everything once more, after everybody has ended. It is tried until it gives no error.
	Final func(ctx context.Context, w *Worker) error
}

// lists is how many lists Appends has, in turn: a new set of them every so many operations, so that they stay short.
const (
	lists    = 6
	lifetime = 1200
)

// Appends appends unique elements to lists, and reads them.
func Appends() Workload {
	return appends("append", func(w *Worker) client.Commands { return w.Client.Commands })
}

// OrderedAppends is Appends by clients whose requests run in the order in which they were sent.
func OrderedAppends() Workload {
	w := appends("ordered-append", func(w *Worker) client.Commands { return w.Client.Commands })
	w.Options = []client.Option{client.WithOrdered()}
	return w
}

// UnregisteredAppends is Appends without a client: at most once, and what times out stays unknown.
func UnregisteredAppends() Workload {
	return appends("unregistered-append", func(w *Worker) client.Commands { return w.Client.Unregistered().Commands })
}

func appends(name string, commands func(*Worker) client.Commands) Workload {
	used := &keys{group: lists, uses: lifetime}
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

// list reads a list. One in four is a local read, which may be old.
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

// count reads a counter. A missing one is 0.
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
				_ = w.count(ctx, k) // what it saw is recorded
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

// CopyCounters reads the counters of so many copiers at the end. It makes no traffic itself.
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

// perRegister is how many operations one register gets: judging takes exponential time in those that overlap.
const perRegister = 120

// Registers puts, reads, deletes and compares few values under few keys.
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
		_, _ = w.get(ctx, history.Get, key) // what it saw is recorded
	}
}

func (w *Worker) put(ctx context.Context, key string) {
	value := w.unique()
	w.write(ctx, history.Operation{Kind: history.Put, Key: key, Argument: value}, func(ctx context.Context) (client.Meta, int64, error) {
		r, err := w.Client.Put(ctx, key, []byte(value))
		return r.Meta, 0, err
	}, none)
}

func (w *Worker) remove(ctx context.Context, key string) {
	w.write(ctx, history.Operation{Kind: history.Delete, Key: key}, func(ctx context.Context) (client.Meta, int64, error) {
		r, err := w.Client.Delete(ctx, key)
		return r.Meta, int64(r.Deleted), err
	}, func(r client.Result) int64 { return int64(r.Ops[0].Deleted) })
}

// passing is how long a key of Passing is there.
const passing = 300 * time.Millisecond

// Passing puts keys and deletes each after a moment, so that there are always some that soon won't be.
func Passing() Workload {
	used := &keys{group: 1, uses: 1}
	key := func(i int) string { return "passing/" + strconv.Itoa(i) }
	return Workload{
		Name: "passing",
		Step: func(ctx context.Context, w *Worker) {
			k := key(used.pick(0))
			w.put(ctx, k)
			select {
			case <-time.After(passing):
				w.remove(ctx, k)
			case <-ctx.Done():
			}
		},
		Final: func(ctx context.Context, w *Worker) error {
			return used.each(func(i int) error { _, err := w.get(ctx, history.Get, key(i)); return err })
		},
	}
}

// compareAndSet reads first, so that the comparison has a chance.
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
	}, none)
}

// setSize is how many keys a set gets, below what one page of a scan holds.
const setSize = 600

// Sets puts unique keys and reads them by prefix.
func Sets() Workload {
	return sets("set", func(ctx context.Context, w *Worker, key string) {
		w.write(ctx, history.Operation{Kind: history.Put, Key: key}, func(ctx context.Context) (client.Meta, int64, error) {
			r, err := w.Client.Put(ctx, key, []byte("x"))
			return r.Meta, 0, err
		}, none)
	})
}

// sets makes the traffic of Sets with another way to put a key.
func sets(name string, put func(ctx context.Context, w *Worker, key string)) Workload {
	used := &keys{group: 1, uses: setSize}
	prefix := func(i int) string { return name + "/" + strconv.Itoa(i) + "/" }
	return Workload{
		Name: name,
		Step: func(ctx context.Context, w *Worker) {
			p := prefix(used.pick(0))
			if w.Random.IntN(10) == 0 {
				_ = w.scan(ctx, p) // what it saw is recorded
				return
			}
			put(ctx, w, p+w.unique())
		},
		Final: func(ctx context.Context, w *Worker) error {
			return used.each(func(i int) error { return w.scan(ctx, prefix(i)) })
		},
	}
}

// scan reads the names below a prefix, in one page.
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

// prefixEnd ends a prefix that ends with a slash.
func prefixEnd(prefix string) string { return strings.TrimSuffix(prefix, "/") + "0" }

// Accounts and what they hold in all at the start.
const (
	accounts = 5
	balance  = 100
)

// Transfers moves money between accounts in transactions, each on condition that neither account has changed since both
// were read, and reads all balances at once.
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
						err = compared(r)
					}
					return r.Meta, 0, err
				}, none)
		},
		Final: func(ctx context.Context, w *Worker) error { _, _, err := w.balances(ctx); return err },
	}
}

func number(kv client.KeyValue) int64 {
	n, _ := strconv.ParseInt(string(kv.Value), 10, 64) // what isn't a number can't be taken from
	return n
}

// balances reads all accounts in one page, which is the state at a revision, and opens them if there are none.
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

// Churn increments under clients that live for one or two operations: some are closed, some left to expire.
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
			w.made = own.made
			end := time.Second
			if w.Random.IntN(3) == 0 {
				end = 0 // leaves without a word
			}
			closing, cancel := context.WithTimeout(ctx, end)
			defer cancel()
			_ = c.Close(closing) // what is unresolved is recorded as unknown
		},
		Final: counters.Final,
	}
}
