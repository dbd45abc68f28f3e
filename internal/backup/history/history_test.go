package history

import (
	"bytes"
	"io"
	"os"
	"path"
	"strings"
	"testing"
	"testing/iotest"

	"filippo.io/age"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/objectstore/storetest"
)

func TestSegmentsAreListedByLastIndexAcrossDirectories(t *testing.T) {
	store := storetest.NewMemory()
	h := New(store, cluster, nil)
	var put []Segment
	for _, r := range [][2]uint64{{1, 9}, {5, 10}, {9998, 9999}, {9999, 10000}, {100000, 100001}} {
		s, err := h.PutSegment(t.Context(), ticks(r[0], r[1]), nil)
		require.NoError(t, err)
		put = append(put, s)
		require.NoError(t, store.Put(t.Context(), s.Name+".bak", strings.NewReader("foreign")))
	}
	require.Equal(t, put, segments(t, h, 0))
	require.Equal(t, put[1:], segments(t, h, 9))
	require.Equal(t, put[3:], segments(t, h, 9999))
	require.Empty(t, segments(t, h, 100001))
	require.NotEqual(t, path.Dir(put[2].Name), path.Dir(put[3].Name))
}

func TestPutSegmentRejectsGapsAndTrailingRaftEntries(t *testing.T) {
	store := storetest.NewMemory()
	for _, entries := range [][]raft.Log{nil, {tick(1, 1), tick(3, 3)}, {tick(1, 1), {Index: 2, Type: raft.LogNoop}}} {
		_, err := New(store, cluster, nil).PutSegment(t.Context(), entries, nil)
		require.Error(t, err)
	}
	require.Empty(t, store.Objects())
}

var goldenContent = Content{
	Entries: []raft.Log{{Index: 7, Term: 2, Type: raft.LogConfiguration, Data: []byte("members")}, tick(8, 30), tick(9, -5), tick(10, 9)},
	End:     &Checkpoint{Revision: 4, Digest: 0xfedcba9876543210},
}

const (
	goldenSegmentName = "c1000000000000000000000000000001/log/0000000000000000/00000000000000000010-7-2-1772366395000-1772366409000-4.log"
	goldenBaseStem    = "c1000000000000000000000000000001/base/00000000000000000006-1772366400000-0000000042"
)

// The files in testdata stand for stored backups: never regenerate them.
func TestFormat1StaysReadable(t *testing.T) {
	store := storetest.NewMemory()
	h := New(store, cluster, nil)
	for name, file := range map[string]string{goldenSegmentName: "segment", goldenBaseStem + ".manifest": "manifest"} {
		object, err := os.ReadFile("testdata/format1." + file)
		require.NoError(t, err)
		require.NoError(t, store.Put(t.Context(), name, bytes.NewReader(object)))
	}
	require.NoError(t, store.Put(t.Context(), goldenBaseStem+".backup", strings.NewReader("the content of a base")))

	content, err := readSegment(h, segments(t, h, 0)[0], nil)
	require.NoError(t, err)
	require.Equal(t, goldenContent, content)
	written, err := h.PutSegment(t.Context(), content.Entries, content.End)
	require.NoError(t, err)
	require.Equal(t, goldenSegmentName, written.Name)

	bases, err := h.Bases(t.Context())
	require.NoError(t, err)
	m, err := h.Manifest(t.Context(), bases[0])
	require.NoError(t, err)
	require.Equal(t, at(6), m.Time)
	require.NoError(t, h.ReadBase(t.Context(), bases[0], m, nil, func(io.Reader) error { return nil }))
}

func readSegment(h *History, s Segment, keys Keys) (Content, error) {
	object, err := h.FetchSegment(background, s, keys)
	if err != nil {
		return Content{}, err
	}
	return h.DecodeSegment(s, object)
}

func TestDamagedMisplacedAndNewerSegmentsAreRejected(t *testing.T) {
	h := New(storetest.NewMemory(), cluster, nil)
	s, _ := h.parseSegmentName(goldenSegmentName)
	object := encodeSegment(cluster, goldenContent)
	objects := [][]byte{encodeSegment(fsm.ID{2}, goldenContent), encodeSegment(cluster, Content{Entries: ticks(7, 11)})}
	for i := range object {
		flipped := bytes.Clone(object)
		flipped[i] ^= 2
		objects = append(objects, flipped, object[:i])
	}
	for _, bad := range objects {
		_, err := h.DecodeSegment(s, bad)
		require.ErrorAs(t, err, new(*CorruptError))
	}
	newer := []byte("kvonce log 2\nanything")
	_, err := h.DecodeSegment(s, append(newer, trailer(newer)...))
	require.ErrorContains(t, err, "has format 2, but this version supports up to 1; use a newer version")
}

func TestEncryptedObjectsNeedOneOfTheKeys(t *testing.T) {
	right, _ := age.GenerateX25519Identity()
	wrong, _ := age.GenerateX25519Identity()
	recipients, err := ParseRecipients([]string{" " + right.Recipient().String() + "\n"})
	require.NoError(t, err)
	h := New(storetest.NewMemory(), cluster, recipients)
	s, err := h.PutSegment(t.Context(), goldenContent.Entries, goldenContent.End)
	require.NoError(t, err)
	b := putBase(t, h, 6, epoch)
	m, err := h.Manifest(t.Context(), b)
	require.NoError(t, err)
	var plain []byte
	read := func(r io.Reader) (err error) { plain, err = io.ReadAll(r); return err }
	for _, keys := range []Keys{nil, {wrong}} {
		_, err = readSegment(h, s, keys)
		require.ErrorAs(t, err, new(*KeyError))
		require.ErrorAs(t, h.ReadBase(t.Context(), b, m, keys, read), new(*KeyError))
	}
	content, err := readSegment(h, s, Keys{wrong, right})
	require.NoError(t, err)
	require.Equal(t, goldenContent, content)
	require.NoError(t, h.ReadBase(t.Context(), b, m, Keys{wrong, right}, read))
	require.Equal(t, "the content of a base", string(plain))
}

func TestKeyErrorsDoNotQuoteKeys(t *testing.T) {
	key, _ := age.GenerateX25519Identity()
	secret := key.String()[20:]
	for _, text := range []string{key.String(), strings.ToLower(key.String()), secret, ""} {
		_, err := ParseRecipients([]string{text})
		require.Error(t, err)
		require.NotContains(t, strings.ToUpper(err.Error()), secret)
	}
	_, err := ReadKeys([]string{key.String()})
	require.EqualError(t, err, "expected the name of a file, not the private key itself")
}

func TestBaseIsCompleteOnlyWithContentAndManifest(t *testing.T) {
	store := storetest.NewMemory()
	h := New(store, cluster, nil)
	_, err := h.PutBase(t.Context(), fsm.New(), epoch, iotest.ErrReader(io.ErrClosedPipe))
	require.ErrorIs(t, err, io.ErrClosedPipe)
	whole := putBase(t, h, 5, epoch)
	require.NoError(t, store.Delete(t.Context(), putBase(t, h, 6, epoch).Name, putBase(t, h, 7, epoch).ManifestName()))
	bases, err := h.Bases(t.Context())
	require.NoError(t, err)
	require.Len(t, bases, 1)
	whole.Stored = bases[0].Stored
	require.Equal(t, whole, bases[0])
}

func FuzzNames(f *testing.F) {
	for _, name := range []string{goldenSegmentName, goldenSegmentName + ".age", strings.Replace(goldenSegmentName, "-4.", "-x.", 1),
		goldenBaseStem + ".manifest", goldenBaseStem + ".backup.age", goldenBaseStem + ".age", "-----", ""} {
		f.Add(name)
	}
	h := New(nil, cluster, nil)
	f.Fuzz(func(t *testing.T, name string) {
		if s, ok := h.parseSegmentName(name); ok {
			require.True(t, h.logPosition(s.Last-1)+"." < name && name < h.logPosition(s.Last)+".", "names must sort by Last")
		}
		if b, suffix, ok := h.parseBaseName(name); ok {
			require.True(t, strings.HasPrefix(name, h.Prefix()+baseDir))
			require.Equal(t, name, b.stem+suffix)
		}
	})
}

// FuzzSegment mutates the uncompressed body, which the checksum would otherwise protect.
func FuzzSegment(f *testing.F) {
	for _, c := range []Content{goldenContent, {Entries: ticks(1, 1)}} {
		compressed, _ := unwrap("", segmentKind, encodeSegment(cluster, c))
		body, _ := newDecoder().DecodeAll(compressed, nil)
		f.Add(body)
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		_, _ = unwrap("", segmentKind, body)
		id, c, err := decodeContent(body)
		if err != nil {
			return
		}
		if s, err := c.describe(); err == nil {
			again, err := New(nil, id, nil).DecodeSegment(s, encodeSegment(id, c))
			require.NoError(t, err)
			require.Equal(t, c, again)
		}
	})
}

func encodeSegment(cluster fsm.ID, c Content) []byte {
	return New(nil, cluster, nil).encodeSegment(c)
}
