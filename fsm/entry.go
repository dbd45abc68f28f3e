package fsm

import (
	"bytes"
	"errors"

	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/registry"
)

// entryVersion is the first byte of an entry that does not raise the feature level.
const entryVersion = 1

// Entry is a log entry: a batch of keepalives and items with one timestamp. Applying an entry has
// five steps, in this order: advance cluster time, raise the feature level, apply the keepalives,
// apply the items, and remove expired records.
type Entry struct {
	// NewLevel is the new feature level that the entry sets, or 0 if the level stays unchanged.
	NewLevel uint64
	// Time is the cluster time proposed by the leader, in milliseconds.
	Time uint64
	// Wall is the leader's wall time in Unix milliseconds. It never determines expiry.
	Wall       uint64
	Keepalives []Keepalive
	Items      []Item
}

// Keepalive renews a client's registration, and acknowledges its responses.
type Keepalive struct {
	Client   uint64
	Verifier registry.Verifier
	Progress registry.Progress
}

// ItemKind is the type of an Item. Its values are part of the log format.
type ItemKind uint8

// Item kinds. Values 32 to 63 are reserved for the inbox.
const (
	ItemGroup        ItemKind = 1
	ItemRegister     ItemKind = 2
	ItemClose        ItemKind = 3
	ItemUnregistered ItemKind = 4
	ItemGenesis      ItemKind = 5
	ItemNode         ItemKind = 6
	// ItemRegisterAs is like ItemRegister, but also carries the registration's user and reserve.
	ItemRegisterAs   ItemKind = 7
	ItemDigestReport ItemKind = 64
)

// Item is one element of an entry's batch. Only the field that corresponds to Kind is set.
type Item struct {
	Kind     ItemKind
	Group    Group
	Register registry.Registration
	Close    Close
	// Command is an encoded unregistered command, or the raw body of an item of unknown kind.
	Command      []byte
	Genesis      Genesis
	Node         Node
	DigestReport DigestReport
}

// DigestScheme identifies the algorithm of [State.Digest]. Digests are comparable only if they use
// the same scheme.
const DigestScheme = 1

// DigestReport records the state digest that a majority of voters reported for an earlier entry. It
// does not change the state. A node whose own digest differs must stop.
type DigestReport struct {
	Index, Sum uint64
	Scheme     byte
}

// Group is a batch of requests from one client.
type Group struct {
	Client   uint64
	Verifier registry.Verifier
	Requests []Request
}

// Request is one request of a registered client.
type Request struct {
	Seq      uint64
	Progress registry.Progress
	// Salt and Command are set unless the request is a cancellation.
	Salt, Command []byte
	// Cancel cancels the request identified by Seq and Fingerprint.
	Cancel      bool
	Fingerprint registry.Fingerprint
}

// Close unregisters a client; see [registry.Registry.Close].
type Close struct {
	Client     uint64
	Verifier   registry.Verifier
	First      uint64
	Unresolved bool
}

// ID is the random 128-bit ID of a cluster or a data directory.
type ID [16]byte

// Genesis is the command that initializes a new cluster.
type Genesis struct {
	ClusterName string
	ClusterID   ID
	Settings    Settings
}

// Node is the replicated record of a node's addresses, data directory and version.
type Node struct {
	ID string
	// DirectoryID identifies the node's data directory. It never changes for a given node ID.
	DirectoryID                             ID
	RaftAddress, ClientAddress, HTTPAddress string
	Version                                 string
	FeatureLevel                            uint64
}

const maxLabelBytes = 1024 // limit on a name, address or version string

// resultCount returns the number of results that [State.Apply] produces for the entry.
func (e *Entry) resultCount() int {
	n := len(e.Keepalives)
	for i := range e.Items {
		if e.Items[i].Kind == ItemGroup {
			n += len(e.Items[i].Group.Requests)
		} else {
			n++
		}
	}
	return n
}

// Encode appends the canonical encoding of the entry to b.
func (e *Entry) Encode(b []byte) []byte {
	if e.NewLevel > 0 {
		b = canon.AppendUint(append(b, raiseLevelVersion), e.NewLevel)
	} else {
		b = append(b, entryVersion)
	}
	b = canon.AppendUint(b, e.Time)
	b = canon.AppendUint(b, e.Wall)
	b = canon.AppendList(b, e.Keepalives, (*Keepalive).append)
	return canon.AppendList(b, e.Items, (*Item).append)
}

func (t *Keepalive) append(b []byte) []byte {
	b = canon.AppendUint(b, t.Client)
	b = append(b, t.Verifier[:]...)
	return appendProgress(b, t.Progress)
}

func appendProgress(b []byte, p registry.Progress) []byte {
	b = canon.AppendUint(b, p.First)
	return canon.AppendList(b, p.Received, func(g *registry.Range, b []byte) []byte {
		return canon.AppendUint(canon.AppendUint(b, g.Low), g.High)
	})
}

// append encodes the item as its kind followed by a length-prefixed body, so that a node can skip
// an item of unknown kind.
func (it *Item) append(b []byte) []byte {
	return canon.AppendPrefixed(append(b, byte(it.Kind)), it.appendBody)
}

func (it *Item) appendBody(b []byte) []byte {
	switch it.Kind {
	case ItemGroup:
		b = canon.AppendUint(b, it.Group.Client)
		b = append(b, it.Group.Verifier[:]...)
		return canon.AppendList(b, it.Group.Requests, (*Request).append)
	case ItemRegister:
		return appendRegistration(b, &it.Register)
	case ItemRegisterAs:
		b = appendRegistration(b, &it.Register)
		return canon.AppendUint(canon.AppendBytes(b, it.Register.User), it.Register.Reserve)
	case ItemClose:
		b = canon.AppendUint(b, it.Close.Client)
		b = append(b, it.Close.Verifier[:]...)
		b = canon.AppendUint(b, it.Close.First)
		return canon.AppendBool(b, it.Close.Unresolved)
	case ItemGenesis:
		return it.Genesis.append(b)
	case ItemNode:
		return it.Node.Append(b)
	case ItemDigestReport:
		b = append(b, it.DigestReport.Scheme)
		return canon.AppendUint(canon.AppendUint(b, it.DigestReport.Index), it.DigestReport.Sum)
	}
	return append(b, it.Command...)
}

func appendRegistration(b []byte, reg *registry.Registration) []byte {
	b = append(b, reg.Verifier[:]...)
	b = canon.AppendBytes(b, reg.Name)
	b = canon.AppendUint(b, reg.TTL)
	return canon.AppendBool(b, reg.Ordered)
}

// Append appends the canonical encoding of the record.
func (n *Node) Append(b []byte) []byte {
	b = canon.AppendBytes(b, n.ID)
	b = append(b, n.DirectoryID[:]...)
	for _, s := range [...]string{n.RaftAddress, n.ClientAddress, n.HTTPAddress, n.Version} {
		b = canon.AppendBytes(b, s)
	}
	return canon.AppendUint(b, n.FeatureLevel)
}

func (g *Genesis) append(b []byte) []byte {
	b = canon.AppendBytes(b, g.ClusterName)
	b = append(b, g.ClusterID[:]...)
	return g.Settings.append(b)
}

func (q *Request) append(b []byte) []byte {
	b = canon.AppendBool(b, q.Cancel)
	b = canon.AppendUint(b, q.Seq)
	b = appendProgress(b, q.Progress)
	if q.Cancel {
		return append(b, q.Fingerprint[:]...)
	}
	b = canon.AppendBytes(b, q.Salt)
	return canon.AppendBytes(b, q.Command)
}

var errVersion = errors.New("unsupported log entry version")

// DecodeEntry decodes a log entry. Byte slices in the result alias b.
func DecodeEntry(b []byte) (*Entry, error) {
	r := canon.NewReader(b)
	e := decodeEntryHeader(r)
	e.Keepalives = canon.ReadList(r, r.Len(), decodeKeepalive)
	e.Items = canon.ReadList(r, r.Len(), decodeItem)
	if err := r.Done(); err != nil {
		return nil, err
	}
	return &e, nil
}

func decodeEntryHeader(r *canon.Reader) (e Entry) {
	switch r.Byte() {
	case entryVersion:
	case raiseLevelVersion:
		e.NewLevel = r.Uint()
		if e.NewLevel < 2 { // Every cluster starts at level 1.
			r.Fail(canon.ErrNotCanonical)
		}
	default:
		r.Fail(errVersion)
	}
	e.Time = r.Uint()
	e.Wall = r.Uint()
	return e
}

func decodeKeepalive(r *canon.Reader) (t Keepalive) {
	t.Client = r.Uint()
	copy(t.Verifier[:], r.Fixed(len(t.Verifier)))
	t.Progress = decodeProgress(r)
	return t
}

func decodeProgress(r *canon.Reader) (p registry.Progress) {
	p.First = r.Uint()
	p.Received = canon.ReadList(r, MaxReceivedRanges, func(r *canon.Reader) registry.Range {
		return registry.Range{Low: r.Uint(), High: r.Uint()}
	})
	return p
}

func decodeItem(r *canon.Reader) (item Item) {
	item.Kind = ItemKind(r.Byte())
	body := canon.NewReader(r.Bytes(uint64(r.Len())))
	switch item.Kind {
	case ItemGroup:
		item.Group = decodeGroup(body)
	case ItemRegister:
		item.Register = decodeRegistration(body)
	case ItemRegisterAs:
		item.Register = decodeRegistration(body)
		item.Register.User = string(body.Bytes(registry.MaxNameBytes))
		item.Register.Reserve = body.Uint()
	case ItemClose:
		item.Close = decodeClose(body)
	case ItemGenesis:
		item.Genesis = decodeGenesis(body)
	case ItemNode:
		item.Node = *decodeNode(body)
	case ItemDigestReport:
		item.DigestReport = decodeDigestReport(body)
	default:
		// The item is an unregistered command, or has an unknown kind from a later version. Keep
		// its raw body.
		item.Command = body.Fixed(body.Len())
	}
	if err := body.Done(); err != nil {
		r.Fail(err)
	}
	return item
}

func decodeGroup(r *canon.Reader) (group Group) {
	group.Client = r.Uint()
	copy(group.Verifier[:], r.Fixed(len(group.Verifier)))
	group.Requests = canon.ReadList(r, r.Len(), decodeRequest)
	return group
}

func decodeClose(r *canon.Reader) (c Close) {
	c.Client = r.Uint()
	copy(c.Verifier[:], r.Fixed(len(c.Verifier)))
	c.First = r.Uint()
	c.Unresolved = r.Bool()
	return c
}

func decodeDigestReport(r *canon.Reader) (report DigestReport) {
	report.Scheme = r.Byte()
	report.Index = r.Uint()
	report.Sum = r.Uint()
	return report
}

func decodeRegistration(r *canon.Reader) (reg registry.Registration) {
	copy(reg.Verifier[:], r.Fixed(len(reg.Verifier)))
	reg.Name = string(r.Bytes(registry.MaxNameBytes))
	reg.TTL = r.Uint()
	reg.Ordered = r.Bool()
	return reg
}

func decodeRequest(r *canon.Reader) (q Request) {
	q.Cancel = r.Bool()
	q.Seq = r.Uint()
	q.Progress = decodeProgress(r)
	if q.Cancel {
		copy(q.Fingerprint[:], r.Fixed(len(q.Fingerprint)))
		return q
	}
	q.Salt = r.Bytes(MaxSaltBytes)
	q.Command = r.Bytes(MaxCommandBytes)
	return q
}

func decodeGenesis(r *canon.Reader) (g Genesis) {
	g.ClusterName = string(r.Bytes(maxLabelBytes))
	copy(g.ClusterID[:], r.Fixed(len(g.ClusterID)))
	g.Settings = decodeSettings(r)
	return g
}

func decodeNode(r *canon.Reader) *Node {
	n := &Node{ID: string(r.Bytes(maxLabelBytes))}
	copy(n.DirectoryID[:], r.Fixed(len(n.DirectoryID)))
	for _, s := range [...]*string{&n.RaftAddress, &n.ClientAddress, &n.HTTPAddress, &n.Version} {
		*s = string(r.Bytes(maxLabelBytes))
	}
	n.FeatureLevel = r.Uint()
	return n
}

// clone copies bytes from an entry so that the state can retain them. The entry's own bytes belong
// to the Raft log.
func clone(b []byte) []byte { return bytes.Clone(b) }
