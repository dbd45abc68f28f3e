// Package convert turns protocol messages into the results and errors that the client returns.
package convert

import (
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Meta returns the metadata of a response that the given node sent.
func Meta(node string, r *kvoncev1.Response) consume.Meta {
	m := consume.Meta{Index: r.GetIndex(), Term: r.GetTerm(), Replayed: r.GetReplayed(), Node: node}
	switch {
	case r.GetCommand() != nil:
		m.Revision = r.GetCommand().GetRevision()
	case r.GetRead() != nil:
		m.Revision = r.GetRead().GetRevision()
	}
	return m
}

// Result returns the result of a successful write.
func Result(node string, r *kvoncev1.Response) consume.Result {
	out := consume.Result{Meta: Meta(node, r), Succeeded: r.GetCommand().GetSucceeded()}
	if ops := r.GetCommand().GetOps(); len(ops) > 0 {
		out.Ops = make([]consume.OpResult, len(ops))
		for i, o := range ops {
			out.Ops[i] = opResultOf(o)
		}
	}
	return out
}

func opResultOf(o *kvoncev1.OpResult) consume.OpResult {
	out := consume.OpResult{Deleted: o.GetDeleted(), Number: o.GetNumber(), Length: o.GetLength(),
		KeyValues: KeyValues(o.GetKvs()), More: o.GetMore(), Key: string(o.GetKey())}
	if p := o.GetPrevious(); p != nil {
		kv := KeyValue(p)
		out.Previous = &kv
	}
	return out
}

// KeyValue converts one key.
func KeyValue(kv *kvoncev1.KeyValue) consume.KeyValue {
	return consume.KeyValue{Key: string(kv.GetKey()), Value: kv.GetValue(), CreateRevision: kv.GetCreateRevision(),
		ModRevision: kv.GetModRevision(), Version: kv.GetVersion(), TTL: time.Duration(kv.GetTtlMs()) * time.Millisecond}
}

// KeyValues converts keys, and returns nil if there are none.
func KeyValues(kvs []*kvoncev1.KeyValue) []consume.KeyValue {
	if len(kvs) == 0 {
		return nil
	}
	out := make([]consume.KeyValue, len(kvs))
	for i, kv := range kvs {
		out[i] = KeyValue(kv)
	}
	return out
}
