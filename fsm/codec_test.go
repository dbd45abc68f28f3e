package fsm

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/canon/canontest"
	"github.com/kvonce/kvonce/internal/state/cow"
	"github.com/kvonce/kvonce/registry"
)

var update = flag.Bool("update", false, "write the golden files anew; formats that were released must not change")

// entryWithAllItems returns an entry that contains a keepalive and every kind of item.
func entryWithAllItems() *Entry {
	v := verifierOf(1)
	p := registry.Progress{First: 2, Received: []registry.Range{{Low: 3, High: 4}, {Low: 6, High: 6}}}
	txn := &Command{Kind: Transaction, Txn: Txn{
		Compares: []Compare{{Key: []byte("k"), Relation: NotEqual, Target: TargetValue, Value: []byte("v")}, {Key: []byte("k"), Relation: Equal, Target: TargetExists, Number: 1}},
		Then: []Op{{Kind: Put, Key: []byte("k"), Value: []byte("v"), TTL: 5, Previous: true}, {Kind: Delete, Key: []byte("k"), Previous: true}, {Kind: DeleteRange, Key: []byte("a"), End: []byte("b")},
			{Kind: Increment, Key: []byte("k"), Delta: -1}, {Kind: Append, Key: []byte("k"), Value: []byte("v")}},
		Else: []Op{{Kind: Get, Key: []byte("k")}, {Kind: ReadRange, Key: []byte("a"), End: []byte("b"), Limit: 3, KeysOnly: true}}}}
	begin := messageCall(inbox.Begin, "order-1", "usd-100")
	begin.External, begin.IdempotencyWindow, begin.Lease, begin.Entity, begin.Sequence = true, hour, minute, "account", 7
	return &Entry{Time: 1, Wall: 2, Keepalives: []Keepalive{{Client: 7, Verifier: v, Progress: p}}, Items: []Item{
		{Kind: ItemGroup, Group: Group{Client: 7, Verifier: v, Requests: []Request{
			{Seq: 9, Progress: p, Salt: []byte("saltsalt"), Command: txn.Encode()},
			{Seq: 10, Progress: p, Cancel: true, Fingerprint: FingerprintOf([]byte("saltsalt"), txn.Encode())}}}},
		{Kind: ItemRegister, Register: registry.Registration{Verifier: v, Name: "name", TTL: 5000, Ordered: true}},
		{Kind: ItemClose, Close: Close{Client: 7, Verifier: v, First: 3, Unresolved: true}},
		{Kind: ItemUnregistered, Command: (&Command{Kind: SetSettings, Changes: []Change{{Window, 5}}}).Encode()},
		{Kind: ItemUnregistered, Command: message(messageCall(inbox.Process, "order-1", "usd-100"), increment("balance", -100)).Encode()},
		{Kind: ItemUnregistered, Command: message(begin).Encode()},
		{Kind: ItemGenesis, Genesis: Genesis{ClusterName: "c", ClusterID: ID{1}, Settings: formatDefaults()}},
		{Kind: ItemNode, Node: Node{ID: "n1", DirectoryID: ID{2}, RaftAddress: "r", ClientAddress: "c", HTTPAddress: "h", Version: "v", FeatureLevel: 1}},
		{Kind: ItemDigestReport, DigestReport: DigestReport{Index: 4, Sum: 5, Scheme: DigestScheme}},
		{Kind: 40, Command: []byte("of a later version")},
	}}
}

func golden(t *testing.T, name string, got []byte) {
	t.Helper()
	path := filepath.Join("testdata", "golden", name)
	if *update {
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, got, 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, want, got, "the bytes of %s differ from those that were written before", name)
}

func TestEncodingsMatchGoldenFiles(t *testing.T) {
	golden(t, "entry.v1", entryWithAllItems().Encode(nil))
	golden(t, "snapshot.v1", snapshotOf(t, stateWithAllRecordKinds(t)))
	f := FingerprintOf([]byte("saltsalt"), opCommand(increment("k", 1)).Encode())
	golden(t, "fingerprint.v1", f[:])
	var later []byte // defaults assumed for settings that the encoding omits
	for i, d := range SettingInfos()[numRequiredSettings:] {
		later = fmt.Appendf(later, "%d %s %d\n", numRequiredSettings+i, d.Name, formatDefaults()[numRequiredSettings+i])
	}
	golden(t, "settings.v1", later)
}

// Data written before the inbox and its settings existed can still be decoded. It re-encodes to the
// same bytes and therefore has the same digest.
func TestPreInboxEncodingsRoundTrip(t *testing.T) {
	b, err := os.ReadFile("testdata/golden/entry-core.v1")
	require.NoError(t, err)
	e, err := DecodeEntry(b)
	require.NoError(t, err)
	require.Equal(t, b, e.Encode(nil))
	b, err = os.ReadFile("testdata/golden/snapshot-core.v1")
	require.NoError(t, err)
	require.Equal(t, b, snapshotOf(t, restored(t, b)))
}

func TestEntryEncodingRoundTrips(t *testing.T) {
	e := entryWithAllItems()
	got, err := DecodeEntry(e.Encode(nil))
	require.NoError(t, err)
	require.Equal(t, e, got)
	require.Equal(t, e.resultCount(), 12)
	_, err = DecodeEntry(append([]byte{raiseLevelVersion + 1}, e.Encode(nil)[1:]...))
	require.ErrorIs(t, err, errVersion)
}

// A new setting does not affect the encoding until its value is changed. When data written before
// the setting existed is decoded, the setting gets its default value.
func TestSettingsEncodingOmitsTrailingDefaults(t *testing.T) {
	defaults := []uint64{1, 2, 3, 4}
	for _, c := range []struct{ values, bytes []uint64 }{
		{[]uint64{1, 2, 3, 4}, []uint64{2, 1, 2}},
		{[]uint64{9, 2, 3, 4}, []uint64{2, 9, 2}},
		{[]uint64{1, 2, 9, 4}, []uint64{3, 1, 2, 9}},
		{[]uint64{1, 2, 3, 9}, []uint64{4, 1, 2, 3, 9}},
	} {
		var want []byte
		for _, v := range c.bytes {
			want = append(want, byte(v))
		}
		require.Equal(t, want, appendValues(nil, c.values, defaults, 2))
		got := slices.Clone(defaults)
		r := canon.NewReader(want)
		decodeValues(r, got, 2)
		require.NoError(t, r.Done())
		require.Equal(t, c.values, got)
	}
	for _, bad := range [][]byte{{1, 1}, {3, 1, 2, 3}, {5, 1, 2, 3, 4, 5}, {2, 1}} {
		r := canon.NewReader(bad)
		decodeValues(r, slices.Clone(defaults), 2)
		require.Error(t, r.Done(), "%v", bad)
	}
}

// A fingerprint depends only on the command and its salt.
func TestFingerprintDistinguishesRequests(t *testing.T) {
	seen := map[registry.Fingerprint]bool{}
	for _, salt := range []string{"", "a", "b"} {
		for _, c := range []*Command{opCommand(increment("k", 1)), opCommand(increment("k", 2)), opCommand(put("k", "1")), opCommand(put("k", "")), opCommand(Op{Kind: Delete, Key: []byte("k")})} {
			f := FingerprintOf([]byte(salt), c.Encode())
			require.False(t, seen[f])
			seen[f] = true
			require.Equal(t, f, FingerprintOf([]byte(salt), c.Encode()))
		}
	}
}

func TestG6DigestCoversEveryField(t *testing.T) {
	key := func() *record {
		return &record{key: "k", value: "v", create: 1, mod: 2, version: 2, deadline: 9}
	}
	canontest.EachField(t, key, func(name string, x *record) {
		require.NotEqual(t, cow.Hash(kindKey, key().append(nil)), cow.Hash(kindKey, x.append(nil)), name)
	})
	node := func() *Node { return &Node{ID: "n", FeatureLevel: 1} }
	canontest.EachField(t, node, func(name string, x *Node) {
		require.NotEqual(t, cow.Hash(kindNode, node().Append(nil)), cow.Hash(kindNode, x.Append(nil)), name)
	})
	genesis := func() *Genesis { return &Genesis{ClusterName: "c", Settings: DefaultSettings()} }
	canontest.EachField(t, genesis, func(name string, x *Genesis) {
		require.NotEqual(t, genesis().append(nil), x.append(nil), name)
	})
}

// The digest covers every replicated field except the log position.
func TestG6DigestCoversTheState(t *testing.T) {
	tables := map[string]bool{"nodes": true, "keys": true, "clients": true, "inbox": true, "access": true, "anchors": true}
	excluded := map[string]bool{"index": true, "term": true}
	s := stateWithAllRecordKinds(t)
	require.Equal(t, 4, reflect.TypeFor[State]().NumField(), "a field that outlives an entry belongs in replicated")
	typ := reflect.TypeFor[replicated]()
	for i := range typ.NumField() {
		name := typ.Field(i).Name
		if tables[name] || excluded[name] {
			continue
		}
		x := s.Copy()
		canontest.Change(t, x, name)
		require.NotEqual(t, s.Digest(), x.Digest(), name)
	}
	x := s.Copy()
	x.keys.revision++
	require.NotEqual(t, s.Digest(), x.Digest(), "revision")
	x = s.Copy()
	x.inbox = inbox.New()
	require.NotEqual(t, s.Digest(), x.Digest(), "inbox")
	x = s.Copy()
	x.access = newAccessState(&access.Rules{Enabled: true})
	require.NotEqual(t, s.Digest(), x.Digest(), "access")
	x = s.Copy()
	x.anchors = newAnchors([]anchor{{1, 2}}, 0)
	require.NotEqual(t, s.Digest(), x.Digest(), "anchors")
	x = s.Copy()
	x.clients.SetLastID(99)
	require.NotEqual(t, s.Digest(), x.Digest(), "counter of client ids")
}

func FuzzDecodeEntry(f *testing.F) {
	f.Add(entryWithAllItems().Encode(nil))
	f.Add([]byte{entryVersion, 0, 0, 0, 0})
	f.Add((&Entry{NewLevel: 2}).Encode(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		e, err := DecodeEntry(b)
		if err == nil {
			require.Equal(t, b, e.Encode(nil), "a valid entry has exactly one encoding")
		}
		s := stateWithLowLimits(t)
		results, err := s.Apply(s.index+1, 1, b)
		if err == nil {
			require.Len(t, results, e.resultCount())
			require.Equal(t, s.Digest(), restored(t, snapshotOf(t, s)).Digest())
		}
	})
}

func FuzzDecodeCommand(f *testing.F) {
	for _, c := range []*Command{opCommand(put("k", "v")), opCommand(increment("k", -1)), {Kind: SetSettings, Changes: []Change{{Window, 5}}}} {
		f.Add(c.Encode())
	}
	f.Add(entryWithAllItems().Items[0].Group.Requests[0].Command)
	f.Add(entryWithAllItems().Items[4].Command)
	f.Add(entryWithAllItems().Items[5].Command)
	for _, r := range numericEntry().Items[0].Group.Requests {
		f.Add(r.Command)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if c, err := DecodeCommand(b); err == nil {
			require.Equal(t, b, c.Encode())
		}
	})
}

func FuzzDecodeResponse(f *testing.F) {
	f.Add((&Response{Revision: 1, Succeeded: true, Ops: []OpResult{{Keys: []KeyValue{{Key: []byte("k")}}, Page: true}}}).Encode())
	f.Add(failed(KeyTooLong, 5, "key").Encode())
	f.Add(failed(InboxFailure+Failure(inbox.Full), 5, "inbox_records").Encode())
	f.Add((&Response{Revision: 1, Succeeded: true, Inbox: &inbox.Response{Status: inbox.Duplicate, Result: []byte("r")}}).Encode())
	f.Add((&Response{Failure: NotANumber, Detail: "value", Inbox: &inbox.Response{Status: inbox.Duplicate}}).Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if a, err := DecodeResponse(b); err == nil {
			require.Equal(t, b, a.Encode())
		}
	})
}

func FuzzReadSnapshot(f *testing.F) {
	f.Add(snapshotOf(f, stateWithAllRecordKinds(f)))
	f.Add([]byte(snapshotMagic))
	f.Fuzz(func(t *testing.T, b []byte) {
		if s, err := ReadLocalSnapshot(bytes.NewReader(b)); err == nil {
			start, err := ReadExtent(bytes.NewReader(b))
			require.NoError(t, err)
			require.Equal(t, s.Inbox().Extent().Digest(), start.Extent.Digest())
		}
		if s, err := ReadSnapshot(bytes.NewReader(b)); err == nil {
			require.Equal(t, b, snapshotOf(t, s))
		}
	})
}
