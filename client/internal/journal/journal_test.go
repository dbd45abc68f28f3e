package journal

import (
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/bbolt"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func open(t testing.TB, path string) *Journal {
	t.Helper()
	j, err := Open(path)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, j.Close()) })
	return j
}

func (j *Journal) write(t testing.TB, changes ...Change) {
	t.Helper()
	require.NoError(t, j.Write(func() []Change { return changes }))
}

func put(key string) *kvoncev1.Command {
	return &kvoncev1.Command{Kind: &kvoncev1.Command_Put{Put: &kvoncev1.Put{Key: []byte(key), Value: []byte("v")}}}
}

func write(seq uint64, key string) *kvoncev1.Write {
	return &kvoncev1.Write{Sequence: seq, Salt: []byte("salt of " + key), Command: put(key)}
}

// The registration, the next sequence number and the unresolved requests survive reopening the
// file.
func TestLoadReturnsStateAfterReopening(t *testing.T) {
	path := filepath.Join(t.TempDir(), "journal")
	j, err := Open(path)
	require.NoError(t, err)
	registered := &kvoncev1.Registered{ClientId: 7, Window: 3, Incarnation: []byte("cluster")}
	j.write(t, Registering([]byte("secret")), Registered(registered))
	j.write(t, Sent("", write(1, "a")), Sent("label", write(2, "b")), Sent("other", write(300, "c")))
	j.write(t, Resolved(300, "other", nil, 0))
	require.NoError(t, j.Close())

	j = open(t, path)
	s, err := j.Load()
	require.NoError(t, err)
	require.Equal(t, "secret", string(s.Secret))
	require.Equal(t, "cluster", string(s.ClusterID))
	require.True(t, proto.Equal(registered, s.Registered))
	require.EqualValues(t, 301, s.Next)
	require.Len(t, s.Requests, 2)
	for i, want := range []Request{{"", write(1, "a")}, {"label", write(2, "b")}} {
		require.Equal(t, want.Label, s.Requests[i].Label)
		require.True(t, proto.Equal(want.Write, s.Requests[i].Write), "%s", s.Requests[i].Write)
	}

	j.write(t, Resolved(1, "", nil, 0), Resolved(2, "label", nil, 0), Ended())
	s, err = j.Load()
	require.NoError(t, err)
	require.Equal(t, &State{ClusterID: []byte("cluster"), Next: 1}, s, "the journal must remain bound to its cluster")
}

// A label is kept until Retention has passed since its command was resolved, or until Forget
// deletes it.
func TestLabelExpiresAfterRetention(t *testing.T) {
	j := open(t, filepath.Join(t.TempDir(), "journal"))
	response := &kvoncev1.Response{Code: kvoncev1.Code_OK, Index: 5}
	now := uint64(1000)
	resolve := func(seq uint64, label string) {
		j.write(t, Sent(label, write(seq, label)), Resolved(seq, label, response, now))
	}
	known := func(label string) bool {
		e, err := j.Find(label)
		require.NoError(t, err)
		require.Equal(t, e.Command != nil, e.Response != nil)
		require.True(t, e.Response == nil || proto.Equal(response, e.Response))
		return e.Command != nil
	}
	resolve(1, "old")
	resolve(2, "again")
	resolve(3, "gone")
	j.write(t, Forget("gone"))
	require.False(t, known("gone"))
	now += uint64(Retention.Milliseconds()) - 1
	resolve(4, "again")
	require.True(t, known("old"))
	now++
	resolve(5, "new")
	require.False(t, known("old"))
	require.True(t, known("again"), "retention starts at the latest resolution")
	require.True(t, known("new"))
}

// A label can be resolved more than once, for example when its command is resent under a new
// registration. The label's retention then starts at the latest resolution, and the label does not
// block the expiry of other labels.
func TestLabelResolvedTwiceExpiresAfterLastResolution(t *testing.T) {
	j := open(t, filepath.Join(t.TempDir(), "journal"))
	week := uint64(Retention.Milliseconds())
	response := &kvoncev1.Response{Code: kvoncev1.Code_OK, Index: 5}
	known := func(label string) bool {
		e, err := j.Find(label)
		require.NoError(t, err)
		return e.Response != nil
	}
	j.write(t, Sent("a", write(1, "a")), Resolved(1, "a", nil, 1000), Resolved(1, "a", nil, 2000))
	j.write(t, Sent("a", write(2, "a")), Resolved(2, "a", response, week))
	j.write(t, Sent("b", write(3, "b")), Resolved(3, "b", response, week+1000))
	require.True(t, known("a"), "the label was resolved only 1 s ago")
	j.write(t, Sent("c", write(4, "c")), Resolved(4, "c", response, 2*week+1000))
	require.False(t, known("a"))
	require.False(t, known("b"))
}

// Changes that accumulate during one write are batched into the next write.
func TestConcurrentWritersShareFsync(t *testing.T) {
	j := open(t, filepath.Join(t.TempDir(), "journal"))
	const writers = 200
	var mu sync.Mutex
	var pending []Change
	writes := 0
	var running sync.WaitGroup
	for range writers {
		running.Go(func() {
			mu.Lock()
			pending = append(pending, Registering([]byte("secret")))
			mu.Unlock()
			if err := j.Write(func() []Change {
				mu.Lock()
				defer mu.Unlock()
				changes := pending
				if pending = nil; len(changes) > 0 {
					writes++
				}
				return changes
			}); err != nil {
				t.Error(err)
			}
		})
	}
	running.Wait()
	require.Less(t, writes, writers/2)
}

// After a write fails, all later writes fail without being attempted.
func TestWriteErrorIsPermanent(t *testing.T) {
	j := open(t, filepath.Join(t.TempDir(), "journal"))
	require.Error(t, j.Write(func() []Change { return []Change{Sent(string(make([]byte, 1<<16)), write(1, "a"))} }))
	require.Error(t, j.Write(func() []Change { t.Error("take was called after a failed write"); return nil }))
	s, err := j.Load()
	require.NoError(t, err)
	require.Empty(t, s.Requests)
}

func TestOpenRejectsInvalidFiles(t *testing.T) {
	dir := t.TempDir()
	text := filepath.Join(dir, "text")
	require.NoError(t, os.WriteFile(text, make([]byte, 1<<16), 0o600))
	_, err := Open(text)
	require.ErrorContains(t, err, text)
	_, err = Open(filepath.Join(dir, "missing", "journal"))
	require.ErrorIs(t, err, os.ErrNotExist)

	later := filepath.Join(dir, "later")
	j := open(t, later)
	j.write(t, func(tx *bbolt.Tx) error { return tx.Bucket(clientBucket).Put(formatKey, encodeUint64(format+1)) })
	require.NoError(t, j.Close())
	_, err = Open(later)
	require.ErrorIs(t, err, errFormat)
}
