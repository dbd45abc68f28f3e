package journal

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/bbolt"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func orderLabel(seq uint64) string { return fmt.Sprintf("order-%07d", seq) }

func applied(seq uint64) *kvoncev1.Response {
	return &kvoncev1.Response{Outcome: kvoncev1.Outcome_APPLIED, Index: seq, Message: strings.Repeat("r", 60)}
}

// filledJournal returns the path of a closed journal with that many resolved labels, and one
// unresolved label after them.
func filledJournal(t testing.TB, labels uint64, more ...Change) string {
	path := filepath.Join(t.TempDir(), "journal")
	j := open(t, path)
	changes := []Change{Registering([]byte("secret")), Registered(&kvoncev1.Registered{ClientId: 7, Window: 3})}
	for seq := uint64(1); seq <= labels; seq++ {
		changes = append(changes, Sent(orderLabel(seq), write(seq, "k")), Resolved(seq, orderLabel(seq), applied(seq), seq))
		if seq%10_000 == 0 {
			j.write(t, changes...)
			changes = nil
		}
	}
	j.write(t, slices.Concat(changes, []Change{Sent(orderLabel(labels+1), write(labels+1, "k"))}, more)...)
	require.NoError(t, j.Close())
	return path
}

func contentOf(t testing.TB, path string) []byte {
	b, err := os.ReadFile(path)
	require.NoError(t, err)
	return b
}

func TestOpenRejectsInconsistentRecords(t *testing.T) {
	remove := func(bucket, key []byte) Change {
		return func(tx *bbolt.Tx) error { return tx.Bucket(bucket).Delete(key) }
	}
	set := func(bucket, key, value []byte) Change {
		return func(tx *bbolt.Tx) error { return tx.Bucket(bucket).Put(key, value) }
	}
	for name, damage := range map[string]Change{
		"lost response":  remove(responseBucket, []byte(orderLabel(2))),
		"lost request":   remove(requestBucket, requestKey(4, orderLabel(4))),
		"lost command":   remove(commandBucket, []byte(orderLabel(4))),
		"lost format":    remove(clientBucket, formatKey),
		"lost bucket":    func(tx *bbolt.Tx) error { return tx.DeleteBucket(responseBucket) },
		"short response": set(responseBucket, []byte(orderLabel(2)), []byte("x")),
		"short age":      set(ageBucket, []byte("x"), nil),
		"short request":  set(requestBucket, []byte("x"), nil),
		"renamed key":    set(clientBucket, []byte("registerec"), nil),
		"high sequence":  set(clientBucket, nextKey, encodeUint64(1<<50)),
		"low sequence":   set(clientBucket, nextKey, encodeUint64(4)),
	} {
		_, err := Open(filledJournal(t, 3, damage))
		require.ErrorContains(t, err, "a new journal repeats every label", name)
	}
}

// Damage to a page either is reported, or affects no label because the bytes were unused.
func TestCorruptJournalIsRejectedOrComplete(t *testing.T) {
	slow.Test(t)
	const labels = 100
	path := filledJournal(t, labels, Resolved(labels+1, orderLabel(labels+1), nil, labels))
	healthy, pageSize := contentOf(t, path), os.Getpagesize()
	check := func(content []byte, what ...any) {
		require.NoError(t, os.WriteFile(path, content, 0o600))
		j, err := Open(path)
		if err != nil {
			require.ErrorContains(t, err, "a new journal repeats every label", what)
			require.True(t, bytes.Equal(content, contentOf(t, path)), "a rejected file must not change: %v", what)
			return
		}
		var changes []Change
		for seq := uint64(1); seq <= labels; seq++ {
			e, err := j.Find(orderLabel(seq))
			if err != nil {
				require.ErrorContains(t, err, "has lost its command", what)
				continue
			}
			require.Equal(t, seq, e.Response.GetIndex(), what)
			require.NotNil(t, e.Command, what)
			changes = append(changes, Forget(orderLabel(seq)))
		}
		j.write(t, append(changes, Sent("z", write(labels+2, "k")), Resolved(labels+2, "z", nil, labels+2))...)
		require.NoError(t, j.Close())
		require.NoError(t, verifyPages(path), "writing must not spread the damage: %v", what)
	}
	for page := 0; page < len(bytes.TrimRight(healthy, "\x00")); page += pageSize {
		check(healthy[:max(page, 1)], "truncated", page)
		check(slices.Concat(healthy[:page], make([]byte, pageSize), healthy[page+pageSize:]), "zeroed", page)
		other := healthy[page^pageSize:][:pageSize]
		check(slices.Concat(healthy[:page], other, healthy[page+pageSize:]), "replaced by its neighbor", page)
		for at := page; at < page+32; at += 2 { // the header and the first element
			for _, value := range []byte{0, 8, healthy[at] - 1} {
				if value != healthy[at] {
					check(slices.Concat(healthy[:at], []byte{value}, healthy[at+1:]), "changed", at, value)
				}
			}
		}
	}
}

// A commit grows the file, writes free pages, syncs them, and then writes a meta page. A power cut
// keeps any of the sectors of the step that it interrupts.
func TestHealthyJournalOpensAfterPowerCut(t *testing.T) {
	slow.Test(t)
	const sector = 512
	random, path, survivor := rand.New(rand.NewPCG(1, 2)), filledJournal(t, 0), filepath.Join(t.TempDir(), "survivor")
	j, metaEnd, seq := open(t, path), 2*os.Getpagesize(), uint64(1)
	// Long labels make a deep tree. They are reused, forgotten and expired.
	anyLabel := func() string { n := random.IntN(150); return fmt.Sprint(n, strings.Repeat("x", 6*n)) }
	for round := range uint64(60) {
		before := contentOf(t, path)
		var changes []Change
		for range 20 {
			seq++
			label, now := anyLabel(), round*uint64(Retention.Milliseconds())/8
			response := []*kvoncev1.Response{nil, applied(seq)}[random.IntN(2)]
			changes = append(changes, Sent(label, write(seq, label+label)), Resolved(seq, label, response, now), Forget(anyLabel()))
		}
		j.write(t, changes...)
		after := contentOf(t, path)
		disk := append(before, make([]byte, len(after)-len(before))...)
		for _, step := range [][2]int{{metaEnd, len(after)}, {0, metaEnd}} {
			for at := step[0]; at < step[1]; at += sector {
				if random.IntN(2) == 0 {
					copy(disk[at:at+sector], after[at:])
				}
			}
			require.NoError(t, os.WriteFile(survivor, disk, 0o600))
			require.NoError(t, open(t, survivor).Close())
			copy(disk[step[0]:step[1]], after[step[0]:])
		}
	}
}

// Release 0.1.0 could end a registration without resolving a request that Close had given up on.
func TestRequestOfAnEndedRegistrationIsNotCorruption(t *testing.T) {
	label := orderLabel(4)
	register := Registered(&kvoncev1.Registered{ClientId: 8, Window: 3})
	retry := []Change{Ended(), register, Sent(label, write(1, "k")), Resolved(1, label, applied(1), 9), Ended()}
	for name, history := range map[string][]Change{
		"abandoned": {Ended()}, "retried": retry, "forgotten": append(retry, Forget(label)),
	} {
		t.Run(name, func(t *testing.T) {
			path := filledJournal(t, 3, history...)
			j := open(t, path)
			j.write(t, register, Sent("later", write(1, "k")), Resolved(1, "later", nil, uint64(Retention.Milliseconds())))
			require.NoError(t, j.Close())
			e, err := open(t, path).Find(label)
			require.NoError(t, err)
			require.Equal(t, name != "forgotten", e.Response != nil)
			require.Equal(t, name == "abandoned", e.Response.GetCode() == kvoncev1.Code_UNKNOWN_CLIENT)
			require.Equal(t, name != "forgotten", e.Command != nil, "the label stays reserved for its command")
		})
	}
}

// No later key reveals that a tree's last leaf has lost its elements.
func TestEmptiedLastLeafIsRejected(t *testing.T) {
	const labels, countOffset = 2000, 10
	path := filledJournal(t, labels)
	content := contentOf(t, path)
	newestAge := bytes.Index(content, append(encodeUint64(labels), orderLabel(labels)...))
	content[newestAge-newestAge%os.Getpagesize()+countOffset] = 0
	require.NoError(t, os.WriteFile(path, content, 0o600))
	_, err := Open(path)
	require.ErrorContains(t, err, "empty leaf")
}

// Without its command, the response would be replayed for any other command with that label.
func TestResponseWithoutItsCommandIsNotReplayed(t *testing.T) {
	path := filledJournal(t, 1, func(tx *bbolt.Tx) error { return tx.Bucket(commandBucket).Delete([]byte(orderLabel(1))) })
	_, err := open(t, path).Find(orderLabel(1))
	require.ErrorContains(t, err, "has lost its command")
}

func TestNewerFormatIsNotCalledCorrupt(t *testing.T) {
	_, err := Open(filledJournal(t, 1, func(tx *bbolt.Tx) error {
		_, err := tx.CreateBucket([]byte("new"))
		require.NoError(t, err)
		require.NoError(t, tx.DeleteBucket(ageBucket))
		return tx.Bucket(clientBucket).Put(formatKey, encodeUint64(format+1))
	}))
	require.ErrorIs(t, err, errFormat)
	require.NotContains(t, err.Error(), "corrupt")
}

// BenchmarkOpenMillionLabels compares opening a cached file with and without its verification. On a
// 2 GHz Xeon, it takes 1.5 s with it, which is 4 times as long (the mean of five runs).
func BenchmarkOpenMillionLabels(b *testing.B) {
	path := filledJournal(b, 1_000_000)
	measure := func(open func(string) (*Journal, error)) float64 {
		start := time.Now()
		j, err := open(path)
		require.NoError(b, err)
		require.NoError(b, j.Close())
		return time.Since(start).Seconds()
	}
	var checked, unchecked float64
	for b.Loop() {
		checked += measure(Open)
		unchecked += measure(openUnchecked)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(1000*checked/float64(b.N), "checked-ms")
	b.ReportMetric(1000*unchecked/float64(b.N), "unchecked-ms")
	b.ReportMetric(checked/unchecked, "ratio")
}
