package service

import (
	"fmt"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/registry"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// The wire protocol and the Raft log use separate types. This file converts between them.

// invalidError reports an invalid field in a request.
type invalidError struct{ field, reason string }

func (e *invalidError) Error() string { return e.field + " " + e.reason }

func invalid(field, reason string, args ...any) error {
	return &invalidError{field, fmt.Sprintf(reason, args...)}
}

// keyTooLongError reports that a key or name in a request exceeds its length limit.
type keyTooLongError struct {
	field  string
	length int
	limit  uint64
}

func (e *keyTooLongError) Error() string {
	return fmt.Sprintf("%s has %d bytes; the limit is %d", e.field, e.length, e.limit)
}

// encodeCommand converts a command from its wire form, and also returns its encoding for the log.
func encodeCommand(m *kvoncev1.Command) (fsm.Command, []byte, error) {
	command, err := commandOf(m)
	if err != nil {
		return command, nil, err
	}
	encoded, err := encodeWithinLimit(&command)
	return command, encoded, err
}

func encodeWithinLimit(c *fsm.Command) ([]byte, error) {
	b := c.Encode()
	if len(b) > fsm.MaxCommandBytes {
		return nil, fmt.Errorf("%w: command has %d bytes; the limit is %d", replica.ErrTooLarge, len(b), fsm.MaxCommandBytes)
	}
	return b, nil
}

func commandOf(m *kvoncev1.Command) (c fsm.Command, err error) {
	switch k := m.GetKind().(type) {
	case *kvoncev1.Command_Put:
		c.Op = putOf(k.Put)
	case *kvoncev1.Command_PutEphemeral:
		c.Op, err = putEphemeralOf(k.PutEphemeral)
	case *kvoncev1.Command_Delete:
		c.Op = deleteOf(k.Delete)
	case *kvoncev1.Command_DeleteRange:
		c.Op = deleteRangeOf(k.DeleteRange)
	case *kvoncev1.Command_Increment:
		c.Op = incrementOf(k.Increment)
	case *kvoncev1.Command_IncrementWithMin:
		c.Op = incrementWithMinOf(k.IncrementWithMin)
	case *kvoncev1.Command_Append:
		c.Op = appendOf(k.Append)
	case *kvoncev1.Command_Txn:
		c.Txn, err = txnOf(k.Txn)
		c.Kind = fsm.Transaction
		return c, err
	case *kvoncev1.Command_SetSettings:
		c.Changes, err = changesOf(k.SetSettings)
		c.Kind = fsm.SetSettings
		return c, err
	case *kvoncev1.Command_ChangeAccess:
		c.Access, err = accessChangesOf(k.ChangeAccess)
		c.Kind = fsm.SetAccess
		return c, err
	case *kvoncev1.Command_ExpireClients:
		return expireClientsOf(k.ExpireClients)
	case *kvoncev1.Command_ResetClockMark:
		return fsm.Command{Kind: fsm.ResetClockMark}, nil // the leader adds the time
	case *kvoncev1.Command_ProcessBatch:
		return batchOf(k.ProcessBatch)
	case *kvoncev1.Command_ImportItems:
		return importOf(k.ImportItems)
	case *kvoncev1.Command_Inbox:
		return inboxCallOf(k.Inbox)
	default:
		return c, missingOrUnknownKind("command", m)
	}
	c.Kind = c.Op.Kind
	return c, err
}

func putOf(m *kvoncev1.Put) fsm.Op {
	return fsm.Op{Kind: fsm.Put, Key: m.GetKey(), Value: m.GetValue(), TTL: m.GetTtlMs(), Previous: m.GetReturnPrevious()}
}

func putEphemeralOf(m *kvoncev1.Put) (fsm.Op, error) {
	o := putOf(m)
	o.Kind = fsm.PutEphemeral
	if o.TTL != 0 {
		return o, invalid("ttl_ms", "cannot be set for an ephemeral key, which lasts as long as its client")
	}
	return o, nil
}

func putKeepTTLOf(m *kvoncev1.Put) (fsm.Op, error) {
	o := putOf(m)
	o.Kind = fsm.PutKeepTTL
	if o.TTL != 0 {
		return o, invalid("ttl_ms", "cannot be combined with keep_ttl, which leaves the key's expiry as it is")
	}
	return o, nil
}

func refreshOf(m *kvoncev1.Refresh) (fsm.Op, error) {
	if m.GetTtlMs() == 0 {
		return fsm.Op{}, invalid("ttl_ms", "must be positive for a refresh; a put without a TTL removes an expiry")
	}
	return fsm.Op{Kind: fsm.Refresh, Key: m.GetKey(), TTL: m.GetTtlMs()}, nil
}

func putNextOf(m *kvoncev1.PutNext) (fsm.Op, error) {
	if !fsm.IsValidPrefix(m.GetPrefix()) {
		return fsm.Op{}, invalid("prefix", "of a put_next must end in a slash")
	}
	return fsm.Op{Kind: fsm.PutNext, Key: m.GetPrefix(), Value: m.GetValue(), TTL: m.GetTtlMs()}, nil
}

func joinLockOf(m *kvoncev1.JoinLock) fsm.Op {
	o := fsm.Op{Kind: fsm.JoinLock, Key: m.GetName(), Value: m.GetValue()}
	if m.GetNoWait() {
		o.Kind = fsm.TryLock
	}
	return o
}

func deleteOf(m *kvoncev1.Delete) fsm.Op {
	return fsm.Op{Kind: fsm.Delete, Key: m.GetKey(), Previous: m.GetReturnPrevious()}
}

func deleteRangeOf(m *kvoncev1.DeleteRange) fsm.Op {
	return fsm.Op{Kind: fsm.DeleteRange, Key: m.GetStart(), End: m.GetEnd()}
}

func incrementOf(m *kvoncev1.Increment) fsm.Op {
	return fsm.Op{Kind: fsm.Increment, Key: m.GetKey(), Delta: m.GetDelta()}
}

func incrementWithMinOf(m *kvoncev1.IncrementWithMin) fsm.Op {
	return fsm.Op{Kind: fsm.IncrementWithMin, Key: m.GetKey(), Delta: m.GetDelta(), Min: m.GetMin()}
}

func appendOf(m *kvoncev1.Append) fsm.Op {
	return fsm.Op{Kind: fsm.Append, Key: m.GetKey(), Value: m.GetSuffix()}
}

func changesOf(m *kvoncev1.SetSettings) ([]fsm.Change, error) {
	var changes []fsm.Change
	for _, s := range m.GetSettings() {
		setting, ok := fsm.SettingByName(s.GetName())
		if !ok {
			return nil, invalid("setting", "%.64q is unknown", s.GetName())
		}
		changes = append(changes, fsm.Change{Setting: setting, Value: s.GetValue()})
	}
	if len(changes) == 0 {
		return nil, invalid("settings", "must not be empty")
	}
	return changes, nil
}

func txnOf(m *kvoncev1.Txn) (t fsm.Txn, err error) {
	for _, c := range m.GetCompares() {
		x, err := compareOf(c)
		if err != nil {
			return t, err
		}
		t.Compares = append(t.Compares, x)
	}
	if t.Then, err = opsOf("then_ops", m.GetThenOps()); err != nil {
		return t, err
	}
	t.Else, err = opsOf("else_ops", m.GetElseOps())
	return t, err
}

func opsOf(field string, ms []*kvoncev1.Op) (ops []fsm.Op, err error) {
	for i, m := range ms {
		var o fsm.Op
		switch k := m.GetKind().(type) {
		case *kvoncev1.Op_Put:
			o = putOf(k.Put)
		case *kvoncev1.Op_PutEphemeral:
			o, err = putEphemeralOf(k.PutEphemeral)
		case *kvoncev1.Op_PutKeepTtl:
			o, err = putKeepTTLOf(k.PutKeepTtl)
		case *kvoncev1.Op_Refresh:
			o, err = refreshOf(k.Refresh)
		case *kvoncev1.Op_PutNext:
			o, err = putNextOf(k.PutNext)
		case *kvoncev1.Op_JoinLock:
			o = joinLockOf(k.JoinLock)
		case *kvoncev1.Op_CheckLock:
			o = fsm.Op{Kind: fsm.CheckLock, Key: k.CheckLock.GetKey()}
		case *kvoncev1.Op_Delete:
			o = deleteOf(k.Delete)
		case *kvoncev1.Op_DeleteRange:
			o = deleteRangeOf(k.DeleteRange)
		case *kvoncev1.Op_Increment:
			o = incrementOf(k.Increment)
		case *kvoncev1.Op_IncrementWithMin:
			o = incrementWithMinOf(k.IncrementWithMin)
		case *kvoncev1.Op_Append:
			o = appendOf(k.Append)
		case *kvoncev1.Op_Get:
			o = fsm.Op{Kind: fsm.Get, Key: k.Get.GetKey()}
		case *kvoncev1.Op_Range:
			o = fsm.Op{Kind: fsm.ReadRange, Key: k.Range.GetStart(), End: k.Range.GetEnd(), Limit: k.Range.GetLimit(), KeysOnly: k.Range.GetKeysOnly()}
		default:
			err = missingOrUnknownKind(fmt.Sprintf("%s[%d]", field, i), m)
		}
		if err != nil {
			return nil, err
		}
		ops = append(ops, o)
	}
	return ops, nil
}

func compareOf(m *kvoncev1.Compare) (c fsm.Compare, err error) {
	c.Key = m.GetKey()
	if c.Relation, err = relationOf(m.GetRelation()); err != nil {
		return c, err
	}
	switch k := m.GetTarget().(type) {
	case *kvoncev1.Compare_Value:
		c.Target, c.Value = fsm.TargetValue, k.Value
	case *kvoncev1.Compare_Version:
		c.Target, c.Number = fsm.TargetVersion, k.Version
	case *kvoncev1.Compare_ModRevision:
		c.Target, c.Number = fsm.TargetModRevision, k.ModRevision
	case *kvoncev1.Compare_CreateRevision:
		c.Target, c.Number = fsm.TargetCreateRevision, k.CreateRevision
	case *kvoncev1.Compare_Number:
		c.Target, c.Integer = fsm.TargetInteger, k.Number
	case *kvoncev1.Compare_Exists:
		if c.Relation != fsm.Equal {
			return c, invalid("compare.exists", "requires the relation EQUAL")
		}
		c.Target = fsm.TargetExists
		if k.Exists {
			c.Number = 1
		}
	default:
		return c, missingOrUnknownKind("compare.target", m)
	}
	return c, nil
}

func relationOf(r kvoncev1.Compare_Relation) (fsm.Relation, error) {
	if r < kvoncev1.Compare_EQUAL {
		return 0, invalid("compare.relation", "is missing")
	}
	if err := checkEnum("compare.relation", r); err != nil {
		return 0, err
	}
	return fsm.Relation(r), nil // a test checks that the enum values match
}

func progressOf(m *kvoncev1.Progress) (p registry.Progress, err error) {
	if n := len(m.GetReceived()); n > fsm.MaxReceivedRanges {
		return p, invalid("received", "has %d ranges; the limit is %d", n, fsm.MaxReceivedRanges)
	}
	p.First = m.GetFirstOutstanding()
	for _, g := range m.GetReceived() {
		p.Received = append(p.Received, registry.Range{Low: g.GetLow(), High: g.GetHigh()})
	}
	return p, nil
}

func saltOf(b []byte) ([]byte, error) {
	if len(b) < 8 || len(b) > fsm.MaxSaltBytes {
		return nil, invalid("salt", "has %d bytes, must have 8 to %d", len(b), fsm.MaxSaltBytes)
	}
	return b, nil
}

func registrationOf(m *kvoncev1.Register) (r registry.Registration, err error) {
	if len(m.GetVerifier()) != len(r.Verifier) {
		return r, invalid("verifier", "has %d bytes, must have %d", len(m.GetVerifier()), len(r.Verifier))
	}
	if len(m.GetName()) > registry.MaxNameBytes {
		return r, invalid("name", "has %d bytes; the limit is %d", len(m.GetName()), registry.MaxNameBytes)
	}
	copy(r.Verifier[:], m.GetVerifier())
	r.Name, r.TTL, r.Ordered = m.GetName(), m.GetTtlMs(), m.GetOrdered()
	return r, nil
}

func keyValueTo(kv *fsm.KeyValue) *kvoncev1.KeyValue {
	return &kvoncev1.KeyValue{Key: kv.Key, Value: kv.Value, CreateRevision: kv.CreateRevision,
		ModRevision: kv.ModRevision, Version: kv.Version, TtlMs: kv.TTL, Ephemeral: kv.Ephemeral}
}

func keyValuesTo(kvs []fsm.KeyValue) []*kvoncev1.KeyValue {
	out := make([]*kvoncev1.KeyValue, len(kvs))
	for i := range kvs {
		out[i] = keyValueTo(&kvs[i])
	}
	return out
}

func commandResultTo(a *fsm.Response) *kvoncev1.CommandResult {
	out := &kvoncev1.CommandResult{Revision: a.Revision, Succeeded: a.Succeeded, Inbox: inboxResultTo(a.Inbox)}
	for i := range a.Ops {
		out.Ops = append(out.Ops, opResultTo(&a.Ops[i]))
	}
	return out
}

// opResultTo converts an operation's result to its wire form. The keys of a range read go in the
// Kvs field, that of a PutNext in Key, and the single key of any other operation in Previous.
func opResultTo(o *fsm.OpResult) *kvoncev1.OpResult {
	out := &kvoncev1.OpResult{Deleted: o.Deleted, Number: o.Number, Length: o.Length, More: o.More}
	switch {
	case o.Page:
		out.Kvs = keyValuesTo(o.Keys)
	case o.CreatedKey() != nil:
		out.Key = o.CreatedKey()
	case len(o.Keys) == 1:
		out.Previous = keyValueTo(&o.Keys[0])
	}
	return out
}
