package history

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"regexp"
	"strings"
	"time"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
)

// Totals summarize a set of archived messages.
type Totals struct {
	Records uint64 `json:"records"`
	Bytes   uint64 `json:"bytes"` // as quotas count them
	Digest  uint64 `json:"digest,string"`
}

// Plus returns the totals of two disjoint sets.
func (t Totals) Plus(o Totals) Totals {
	return Totals{t.Records + o.Records, t.Bytes + o.Bytes, t.Digest + o.Digest}
}

// Part describes an object with the archived messages that finished in the range [From, Before) of
// cluster time, as the state at Index had them. Only a base at that index or later may list it.
type Part struct {
	Name       string    `json:"name"`
	From       uint64    `json:"from"`
	Before     uint64    `json:"before"`
	Index      uint64    `json:"index"`
	Recipients string    `json:"recipients,omitempty"` // a hash of the public keys
	Node       string    `json:"node"`
	Written    time.Time `json:"written"`
	// Size and SHA256 describe the stored bytes, and Stored the messages in them.
	Size   int64  `json:"size"`
	SHA256 string `json:"sha256"`
	Stored Totals `json:"stored"`

	// The other fields belong to the base that lists the part. Live is what has not expired, and
	// Cursors is the result of inbox.Inbox.CursorsIn.
	Live    Totals `json:"live"`
	Cursors uint64 `json:"cursors,string"`
	// Checked is when a node last compared the stored bytes with SHA256.
	Checked time.Time `json:"checked,omitzero"`
}

// Encrypted reports whether reading the part needs a key.
func (p Part) Encrypted() bool { return strings.HasSuffix(p.Name, encryptedSuffix) }

func (p Part) file() file { return file{p.Name, p.SHA256, p.Encrypted()} }

// PutPart streams a part into the store, and sets its name, size and checksum.
func (h *History) PutPart(ctx context.Context, p Part, content io.Reader) (_ Part, err error) {
	p.Name = fmt.Sprintf("%s%s%020d-%d-%d-%s-%010d%s", h.prefix, partDir, p.From, p.Before, p.Index,
		cmp.Or(p.Recipients, "plain"), rand.Uint32(), suffix(partSuffix, len(h.recipients) > 0))
	p.Size, p.SHA256, err = h.putFile(ctx, p.Name, content)
	return p, err
}

// partName matches the names in partDir. It captures the index, and what follows the part's own name.
var partName = regexp.MustCompile(`^\d{20}-\d+-(\d+)-\w+-\d{10}\.part(?:\.age)?(\.receipt|\.corrupt)?$`)

// PutReceipt stores the description of a complete part, so that it can be reused even if its base
// is interrupted.
func (h *History) PutReceipt(ctx context.Context, p Part) error {
	object, err := wrapJSON(receiptKind, p)
	if err != nil {
		return err
	}
	return h.store.Put(ctx, p.Name+receiptSuffix, bytes.NewReader(object))
}

// Receipt reads the description of the part with the given name.
func (h *History) Receipt(ctx context.Context, name string) (p Part, err error) {
	if err = h.readJSON(ctx, name+receiptSuffix, receiptKind, &p); err == nil && p.Name != name {
		err = corrupt(name+receiptSuffix, "it describes %s", p.Name)
	}
	return p, err
}

// MarkCorrupt makes listings show that a part has a wrong checksum.
func (h *History) MarkCorrupt(ctx context.Context, p Part) error {
	return h.store.Put(ctx, p.Name+corruptSuffix, bytes.NewReader(nil))
}

// ReadPart is like ReadBase.
func (h *History) ReadPart(ctx context.Context, p Part, keys Keys, read func(io.Reader) error) error {
	err := h.readFile(ctx, p.file(), keys, read)
	if bad, ok := errors.AsType[*CorruptError](err); ok {
		return corrupt(p.Name, "%s (if the cluster still runs, delete this part, and a new base replaces it)", bad.Reason)
	}
	return err
}

// CheckPart downloads a part and verifies its checksum, which needs no key.
func (h *History) CheckPart(ctx context.Context, p Part) error { return h.checkFile(ctx, p.file()) }

// ListedPart is what a listing shows of a part. The size is 0 if only its receipt exists.
type ListedPart struct {
	Index    uint64
	Size     int64
	Modified time.Time
	Corrupt  bool
}

// PartListing holds the stored parts by name.
type PartListing map[string]ListedPart

// Parts lists the stored parts.
func (h *History) Parts(ctx context.Context) (PartListing, error) {
	listing := PartListing{}
	for o, err := range h.store.List(ctx, h.prefix+partDir, "") {
		if err != nil {
			return nil, err
		}
		match := partName.FindStringSubmatch(strings.TrimPrefix(o.Name, h.prefix+partDir))
		if match == nil {
			continue
		}
		name := strings.TrimSuffix(o.Name, match[2])
		p := listing[name]
		if name == o.Name {
			p.Size = o.Size
		}
		listing[name] = ListedPart{number(match[1]), p.Size, o.Modified, p.Corrupt || match[2] == corruptSuffix}
	}
	return listing, nil
}

// Require returns a *CorruptError unless all the given parts appear to be intact.
func (l PartListing) Require(parts ...Part) error {
	for _, p := range parts {
		if size := l[p.Name].Size; size == 0 {
			return corrupt(p.Name, "it is missing or empty")
		} else if size != p.Size {
			return corrupt(p.Name, "it has %d bytes instead of %d", size, p.Size)
		} else if l[p.Name].Corrupt {
			return corrupt(p.Name, "a node found a wrong checksum (if you have put back an intact copy, delete its %s object)", corruptSuffix)
		}
	}
	return nil
}

// requireParts is like PartListing.Require, with a new listing.
func (h *History) requireParts(ctx context.Context, parts []Part) error {
	if len(parts) == 0 {
		return nil
	}
	listing, err := h.Parts(ctx)
	if err != nil {
		return err
	}
	return listing.Require(parts...)
}

// Unreadable reports whether an error from reading an object will not go away with a retry.
func Unreadable(err error) bool {
	return errors.As(err, new(*CorruptError)) || errors.As(err, new(*FormatError)) ||
		errors.Is(err, objectstore.ErrNotFound) || errors.Is(err, objectstore.ErrDenied)
}
