package client

import (
	"context"
	"iter"
	"math"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// InspectClient returns what the registry knows about a client: the stored responses, locks and
// ephemeral keys of a registered client, and otherwise the outcome of each sequence number. For an
// ID without a record, all outcomes are unknown. Consistency, permissions and errors are as for
// [Client.ListLocks].
//
// Applied means that the cluster executed the request; a comparison in it may still have failed. A
// request that was not applied may have been sent again under a new ID, as this package does after an
// expiry. The libraries hold locks under a separate ID, which ListLocks shows.
func (c *Client) InspectClient(ctx context.Context, id uint64) (*kvoncev1.ClientView, error) {
	return collectClientView(id, func(m *kvoncev1.ClientRead) (*kvoncev1.ClientView, error) {
		o := readOptionsOf(nil)
		o.read.Kind = &kvoncev1.Read_Client{Client: m}
		_, r, err := c.read(ctx, "inspect client", o)
		return r.GetRead().GetClient(), err
	})
}

// collectClientView joins the pages of a client's details.
func collectClientView(
	id uint64, read func(*kvoncev1.ClientRead) (*kvoncev1.ClientView, error),
) (*kvoncev1.ClientView, error) {
	all, err := read(&kvoncev1.ClientRead{Id: id})
	if err != nil {
		return nil, err
	}
	for all.GetNext() != nil {
		// A busy client could store responses as fast as they are read, so stop after one window.
		end := all.GetInfo().GetFirstOutstanding() + all.GetInfo().GetWindow()
		if all.State == kvoncev1.ClientView_REGISTERED && all.Next.AfterSequence >= end {
			all.Next.AfterSequence = math.MaxUint64
		}
		page, err := read(all.Next)
		if err != nil {
			return nil, err
		}
		if page.GetState() != all.State { // A client never returns to an earlier state, so this ends.
			return collectClientView(id, read)
		}
		all.Responses, all.Verdicts = append(all.Responses, page.Responses...), append(all.Verdicts, page.Verdicts...)
		all.Locks, all.EphemeralKeys = append(all.Locks, page.Locks...), append(all.EphemeralKeys, page.EphemeralKeys...)
		all.Next = page.Next
	}
	return all, nil
}

// ListLocks iterates over the holders and waiters of the locks whose names start with prefix, and
// stops after an error. Each holder is followed by its waiters, in arrival order. The result is not
// a snapshot: each page of up to 1,000 entries is a separate linearizable read.
//
// With authentication enabled, it requires the monitor permission, and omits the keys that the user
// may not read.
func (c *Client) ListLocks(ctx context.Context, prefix string) iter.Seq2[*kvoncev1.LockEntry, error] {
	return func(yield func(*kvoncev1.LockEntry, error) bool) {
		var after string
		for more := true; more; {
			o := readOptionsOf(nil)
			o.read.Kind = &kvoncev1.Read_Locks{Locks: &kvoncev1.LocksRead{Prefix: []byte(prefix), AfterKey: []byte(after)}}
			_, r, err := c.read(ctx, "list locks", o)
			if err != nil {
				yield(nil, err)
				return
			}
			for _, e := range r.GetRead().GetLocks() {
				if after = string(e.GetKey()); !yield(e, nil) {
					return
				}
			}
			more = r.GetRead().GetMore()
		}
	}
}
