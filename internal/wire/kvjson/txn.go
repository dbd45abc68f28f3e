package kvjson

import (
	"bytes"
	"errors"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// ParseTxn parses a transaction. An error names the invalid field and what was expected.
func ParseTxn(b []byte) (*kvoncev1.Txn, error) { return read(b, object(readTxn)) }

func readTxn(f *fields) *kvoncev1.Txn {
	t := &kvoncev1.Txn{
		Compares: optional(f, "compare", nil, list(object(readCompare))),
		ThenOps:  optional(f, "then", nil, list(object(readOp))),
		ElseOps:  optional(f, "else", nil, list(object(readOp))),
	}
	if len(t.GetCompares())+len(t.GetThenOps())+len(t.GetElseOps()) == 0 {
		f.missing = "at least one entry in compare, then or else"
	}
	return t
}

var relations = map[string]kvoncev1.Compare_Relation{
	"=": kvoncev1.Compare_EQUAL, "!=": kvoncev1.Compare_NOT_EQUAL,
	"<": kvoncev1.Compare_LESS, "<=": kvoncev1.Compare_LESS_OR_EQUAL,
	">": kvoncev1.Compare_GREATER, ">=": kvoncev1.Compare_GREATER_OR_EQUAL,
}

func readCompare(f *fields) *kvoncev1.Compare {
	key, relation := requiredBytes(f, "key"), optional(f, "op", kvoncev1.Compare_EQUAL, enum(relations))
	c := exactlyOne(f, targets...)
	if c != nil {
		c.Key, c.Relation = key, relation
	}
	if f.has("exists") && relation != kvoncev1.Compare_EQUAL {
		f.fail("must use op = with exists")
	}
	return c
}

// targets lists the properties of a key that a comparison can test.
var targets = []choice[*kvoncev1.Compare]{
	{"value", func(v value) *kvoncev1.Compare {
		return &kvoncev1.Compare{Target: &kvoncev1.Compare_Value{Value: textBytes(v)}}
	}},
	{"value_base64", func(v value) *kvoncev1.Compare {
		return &kvoncev1.Compare{Target: &kvoncev1.Compare_Value{Value: base64Bytes(v)}}
	}},
	{"number", func(v value) *kvoncev1.Compare {
		return &kvoncev1.Compare{Target: &kvoncev1.Compare_Number{Number: signed(v)}}
	}},
	{"version", func(v value) *kvoncev1.Compare {
		return &kvoncev1.Compare{Target: &kvoncev1.Compare_Version{Version: unsigned(v)}}
	}},
	{"mod_revision", func(v value) *kvoncev1.Compare {
		return &kvoncev1.Compare{Target: &kvoncev1.Compare_ModRevision{ModRevision: unsigned(v)}}
	}},
	{"create_revision", func(v value) *kvoncev1.Compare {
		return &kvoncev1.Compare{Target: &kvoncev1.Compare_CreateRevision{CreateRevision: unsigned(v)}}
	}},
	{"exists", func(v value) *kvoncev1.Compare {
		return &kvoncev1.Compare{Target: &kvoncev1.Compare_Exists{Exists: flag(v)}}
	}},
}

func readOp(f *fields) *kvoncev1.Op { return exactlyOne(f, ops...) }

// ops lists the operations that a transaction can contain.
var ops = []choice[*kvoncev1.Op]{
	{"put", object(readPut)},
	{"get", object(func(f *fields) *kvoncev1.Op {
		return &kvoncev1.Op{Kind: &kvoncev1.Op_Get{Get: &kvoncev1.Get{Key: requiredBytes(f, "key")}}}
	})},
	{"delete", object(func(f *fields) *kvoncev1.Op {
		return &kvoncev1.Op{Kind: &kvoncev1.Op_Delete{Delete: &kvoncev1.Delete{Key: requiredBytes(f, "key")}}}
	})},
	{"increment", object(readIncrement)},
	{"append", object(func(f *fields) *kvoncev1.Op {
		return &kvoncev1.Op{Kind: &kvoncev1.Op_Append{Append: &kvoncev1.Append{
			Key: requiredBytes(f, "key"), Suffix: requiredBytes(f, "suffix")}}}
	})},
	// The "end" field is required, so an unbounded range must be requested explicitly with "".
	{"delete_range", object(func(f *fields) *kvoncev1.Op {
		return &kvoncev1.Op{Kind: &kvoncev1.Op_DeleteRange{DeleteRange: &kvoncev1.DeleteRange{
			Start: requiredBytes(f, "start"), End: requiredBytes(f, "end")}}}
	})},
	{"join_lock", object(func(f *fields) *kvoncev1.Op {
		return &kvoncev1.Op{Kind: &kvoncev1.Op_JoinLock{JoinLock: &kvoncev1.JoinLock{
			Name: required(f, "name", textBytes), Value: optionalBytes(f, "value"), NoWait: optional(f, "no_wait", false, flag)}}}
	})},
	{"check_lock", object(func(f *fields) *kvoncev1.Op {
		return &kvoncev1.Op{Kind: &kvoncev1.Op_CheckLock{CheckLock: &kvoncev1.CheckLock{Key: requiredBytes(f, "key")}}}
	})},
	{"refresh", object(readRefresh)},
	{"put_next", object(readPutNext)},
}

func readPut(f *fields) *kvoncev1.Op {
	put := &kvoncev1.Put{Key: requiredBytes(f, "key"), Value: requiredBytes(f, "value"), TtlMs: optional(f, "ttl_ms", 0, unsigned)}
	op, err := PutOp(put, optional(f, "ephemeral", false, flag), optional(f, "keep_ttl", false, flag))
	if err != nil {
		f.fail("%v", err)
	}
	return op
}

// PutOp returns the operation for a put. The error completes a sentence about the put.
func PutOp(put *kvoncev1.Put, ephemeral, keepTTL bool) (*kvoncev1.Op, error) {
	switch {
	case keepTTL && (ephemeral || put.GetTtlMs() > 0):
		return nil, errors.New("cannot combine keep_ttl with a TTL or ephemeral")
	case keepTTL:
		return &kvoncev1.Op{Kind: &kvoncev1.Op_PutKeepTtl{PutKeepTtl: put}}, nil
	case ephemeral:
		return &kvoncev1.Op{Kind: &kvoncev1.Op_PutEphemeral{PutEphemeral: put}}, nil
	}
	return &kvoncev1.Op{Kind: &kvoncev1.Op_Put{Put: put}}, nil
}

func readRefresh(f *fields) *kvoncev1.Op {
	refresh := &kvoncev1.Refresh{Key: requiredBytes(f, "key"), TtlMs: required(f, "ttl_ms", unsigned)}
	if f.has("ttl_ms") && refresh.TtlMs == 0 {
		f.fail("must have a positive ttl_ms")
	}
	return &kvoncev1.Op{Kind: &kvoncev1.Op_Refresh{Refresh: refresh}}
}

func readPutNext(f *fields) *kvoncev1.Op {
	put := &kvoncev1.PutNext{
		Prefix: requiredBytes(f, "prefix"), Value: requiredBytes(f, "value"), TtlMs: optional(f, "ttl_ms", 0, unsigned),
	}
	hasPrefix := f.has("prefix") || f.has("prefix_base64")
	if hasPrefix && !bytes.HasSuffix(put.Prefix, []byte("/")) {
		f.fail("must have a prefix that ends in a slash")
	}
	return &kvoncev1.Op{Kind: &kvoncev1.Op_PutNext{PutNext: put}}
}

func readIncrement(f *fields) *kvoncev1.Op {
	key, by := requiredBytes(f, "key"), optional(f, "by", 1, signed)
	if !f.has("min") {
		return &kvoncev1.Op{Kind: &kvoncev1.Op_Increment{Increment: &kvoncev1.Increment{Key: key, Delta: by}}}
	}
	return &kvoncev1.Op{Kind: &kvoncev1.Op_IncrementWithMin{IncrementWithMin: &kvoncev1.IncrementWithMin{
		Key: key, Delta: by, Min: required(f, "min", signed)}}}
}
