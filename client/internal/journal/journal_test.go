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

// What was written is there after the file was opened again: the client, its next sequence, and what is unresolved.
func TestLoad(t *testing.T) {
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
	require.Equal(t, "cluster", string(s.Incarnation))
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
	require.Equal(t, &State{Incarnation: []byte("cluster"), Next: 1}, s, "the journal stays with its cluster")
}

// A label is kept for Retention after its command was decided, and until it is forgotten.
func TestRetention(t *testing.T) {
	j := open(t, filepath.Join(t.TempDir(), "journal"))
	answer := &kvoncev1.Response{Code: kvoncev1.Code_OK, Index: 5}
	now := uint64(1000)
	decide := func(seq uint64, label string) {
		j.write(t, Sent(label, write(seq, label)), Resolved(seq, label, answer, now))
	}
	known := func(label string) bool {
		e, err := j.Find(label)
		require.NoError(t, err)
		require.Equal(t, e.Command != nil, e.Answer != nil)
		require.True(t, e.Answer == nil || proto.Equal(answer, e.Answer))
		return e.Command != nil
	}
	decide(1, "old")
	decide(2, "again")
	decide(3, "gone")
	j.write(t, Forget("gone"))
	require.False(t, known("gone"))
	now += uint64(Retention.Milliseconds()) - 1
	decide(4, "again")
	require.True(t, known("old"))
	now++
	decide(5, "new")
	require.False(t, known("old"))
	require.True(t, known("again"), "what counts is the last decision")
	require.True(t, known("new"))
}

// A label that was resolved more than once, as one that is sent under another registration, is forgotten by its last decision, and holds up no
// other.
func TestRetentionOfWhatWasResolvedTwice(t *testing.T) {
	j := open(t, filepath.Join(t.TempDir(), "journal"))
	week := uint64(Retention.Milliseconds())
	answer := &kvoncev1.Response{Code: kvoncev1.Code_OK, Index: 5}
	known := func(label string) bool {
		e, err := j.Find(label)
		require.NoError(t, err)
		return e.Answer != nil
	}
	j.write(t, Sent("a", write(1, "a")), Resolved(1, "a", nil, 1000), Resolved(1, "a", nil, 2000))
	j.write(t, Sent("a", write(2, "a")), Resolved(2, "a", answer, week))
	j.write(t, Sent("b", write(3, "b")), Resolved(3, "b", answer, week+1000))
	require.True(t, known("a"), "it was decided a second ago")
	j.write(t, Sent("c", write(4, "c")), Resolved(4, "c", answer, 2*week+1000))
	require.False(t, known("a"))
	require.False(t, known("b"))
}

// Changes that gather while a write is under way share the next one.
func TestWritersShareASync(t *testing.T) {
	j := open(t, filepath.Join(t.TempDir(), "journal"))
	const writers = 200
	var mu sync.Mutex
	var gathered []Change
	writes := 0
	var running sync.WaitGroup
	for range writers {
		running.Go(func() {
			mu.Lock()
			gathered = append(gathered, Registering([]byte("secret")))
			mu.Unlock()
			if err := j.Write(func() []Change {
				mu.Lock()
				defer mu.Unlock()
				changes := gathered
				if gathered = nil; len(changes) > 0 {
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

// After a write that failed no other is tried.
func TestFailureStays(t *testing.T) {
	j := open(t, filepath.Join(t.TempDir(), "journal"))
	require.Error(t, j.Write(func() []Change { return []Change{Sent(string(make([]byte, 1<<16)), write(1, "a"))} }))
	require.Error(t, j.Write(func() []Change { t.Error("changes are taken"); return nil }))
	s, err := j.Load()
	require.NoError(t, err)
	require.Empty(t, s.Requests)
}

func TestFilesThatAreNoJournal(t *testing.T) {
	dir := t.TempDir()
	text := filepath.Join(dir, "text")
	require.NoError(t, os.WriteFile(text, make([]byte, 1<<16), 0o600))
	_, err := Open(text)
	require.ErrorContains(t, err, text)
	_, err = Open(filepath.Join(dir, "missing", "journal"))
	require.ErrorIs(t, err, os.ErrNotExist)

	later := filepath.Join(dir, "later")
	j := open(t, later)
	j.write(t, func(tx *bbolt.Tx) error { return tx.Bucket(clientBucket).Put(formatKey, bytesOf(format+1)) })
	require.NoError(t, j.Close())
	_, err = Open(later)
	require.ErrorIs(t, err, errFormat)
}
