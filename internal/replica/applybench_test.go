//go:build unix

package replica

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"runtime"
	"sync"
	"syscall"
	"testing"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/replica/archive"
	"github.com/kvonce/kvonce/internal/replica/watch"
	"github.com/kvonce/kvonce/registry"
)

// BenchmarkBatches applies and archives b.N messages on one replica, without Raft. Each puts 100
// bytes, and every tenth is a duplicate. With -benchtime 1200000x, it also seals one generation. The
// logged digest and checksum of the responses must be the same for all versions of a feature level.
func BenchmarkBatches(b *testing.B) {
	const size = 250
	store, err := archive.Open(b.TempDir(), archive.Options{})
	if err != nil {
		b.Fatal(err)
	}
	defer store.Close()
	m := newMachine(slog.New(slog.DiscardHandler), func(uint64) error { return nil }, func(err error) { b.Error(err) })
	m.useArchive(Stores{Archive: store}, archive.BatchRecords)
	m.watches = watch.NewHub(DefaultTuning().WatchHistoryBytes)
	ctx, cancel := context.WithCancel(b.Context())
	var background sync.WaitGroup
	background.Go(func() { m.watches.Run(ctx) })
	background.Go(func() { m.archiver.archiveWhenDue(ctx) })

	var index uint64
	responses := xxhash.New()
	apply := func(e fsm.Entry) []fsm.Result {
		index++
		e.Time, e.Wall = 10*index, 1e12+10*index
		data := e.Encode(make([]byte, 0, 216*size))
		return m.ApplyBatch([]*raft.Log{{Index: index, Term: 1, Data: data}})[0].(applied).results
	}
	apply(fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemGenesis, Genesis: fsm.Genesis{ClusterName: "bench", Settings: fsm.DefaultSettings()}}}})
	client := apply(fsm.Entry{NewLevel: fsm.FeatureLevel, Items: []fsm.Item{{Kind: fsm.ItemRegister}}})[0].Client.ID
	m.archiver.allowGenerations()

	next := batchSource(size)
	b.ReportAllocs()
	b.ResetTimer()
	began := processCPU()
	for seq := uint64(1); int(seq-1)*size < b.N; seq++ {
		request := fsm.Request{Seq: seq, Progress: registry.Progress{First: seq}, Command: next()}
		results := apply(fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemGroup, Group: fsm.Group{Client: client, Requests: []fsm.Request{request}}}}})
		_, _ = responses.Write(results[0].Bytes)
		runtime.Gosched() // a node waits for the next entry
	}
	cancel()
	background.Wait()
	if err := store.Flush(m.View().Inbox().Extent()); err != nil {
		b.Fatal(err)
	}
	b.StopTimer()
	flushed := processCPU()
	if err := store.Compact(b.Context()); err != nil {
		b.Fatal(err)
	}
	b.ReportMetric((flushed-began)/float64(b.N), "apply-cpu-ns/op")
	b.ReportMetric((processCPU()-flushed)/float64(b.N), "seal-cpu-ns/op")
	b.ReportMetric(float64(store.DiskBytes())/float64(b.N), "disk-B/op")
	b.Logf("records=%d digest=%016x responses=%016x", m.View().Inbox().Stats().Completed, m.View().Digest(), responses.Sum64())
}

// batchSource returns a function that rewrites one encoded batch in place, so that it costs little.
func batchSource(size int) func() []byte {
	key, account, fingerprint := bytes.Repeat([]byte("k"), 36), []byte("account/00000000"), bytes.Repeat([]byte("f"), 32)
	call := fsm.Command{Kind: fsm.Kind(inbox.Process),
		Inbox: &inbox.Call{Kind: inbox.Process, Fingerprint: string(fingerprint), Result: []byte("ok"),
			Key: inbox.Key{ConsumerKey: inbox.ConsumerKey{Name: "payments"}, Message: string(key)}},
		Txn: fsm.Txn{Then: []fsm.Op{{Kind: fsm.Put, Key: account, Value: bytes.Repeat([]byte("v"), 100)}}}}
	one, batch := call.Encode(), fsm.Command{Kind: fsm.ProcessBatch}
	keyAt, accountAt, fingerprintAt := bytes.Index(one, key), bytes.Index(one, account), bytes.Index(one, fingerprint)
	for range size {
		batch.Calls = append(batch.Calls, one)
	}
	encoded, accounts := batch.Encode(), make([]string, 10_000)
	for i := range accounts {
		accounts[i] = fmt.Sprintf("account/%08d", i)
	}
	batch, _ = fsm.DecodeCommand(encoded) // its calls alias the encoding
	random, round := rand.NewChaCha8([32]byte{}), 0
	return func() []byte {
		for i, call := range batch.Calls {
			if round == 0 || (i+round)%10 != 0 {
				_, _ = random.Read(key[:18])
				_, _ = random.Read(call[fingerprintAt:][:32])
				hex.Encode(call[keyAt:], key[:18])
				copy(call[accountAt:], accounts[(round*size+i)%len(accounts)])
			}
		}
		round++
		return encoded
	}
}

func processCPU() float64 {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return float64(u.Utime.Nano() + u.Stime.Nano())
}
