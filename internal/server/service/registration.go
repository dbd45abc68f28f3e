package service

import (
	"fmt"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/registry"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func (q *requestHandler) register(c transport.Caller, m *kvoncev1.Register, reply func(*kvoncev1.Response)) error {
	reg, err := registrationOf(m)
	if err == nil {
		err = q.admitClient(c.Credentials)
	}
	if err != nil {
		return err
	}
	q.replica.Propose(replica.Proposal{
		Caller: q.queuedAs(c), Item: registrationItem(q.replica.View(), c.Credentials, reg), Size: 128,
		Reply: func(r fsm.Result, err error) { reply(q.registerResponse(r, err)) },
	})
	return nil
}

func (q *requestHandler) registerResponse(r fsm.Result, err error) *kvoncev1.Response {
	if err != nil {
		return q.rejection(err)
	}
	out := responseTo(&r)
	if r.Code == registry.Invalid { // The name has already been validated, so the TTL must be invalid.
		s := q.replica.View().Settings()
		out.Message = fmt.Sprintf("the TTL of a client, session or lock must be %d to %d ms "+
			"(settings client_ttl_min_ms and client_ttl_max_ms)",
			s[fsm.ClientTTLMin], s[fsm.ClientTTLMax])
	}
	if c := r.Client; c != nil {
		clusterID := q.replica.View().ClusterID()
		out.Result = &kvoncev1.Response_Registered{Registered: &kvoncev1.Registered{
			ClientId: c.ID, TtlMs: c.TTL, Window: c.Window, Ordered: c.Ordered, Incarnation: clusterID[:]}}
	}
	return out
}

func (q *requestHandler) keepalive(c transport.Caller, m *kvoncev1.Progress, reply func(*kvoncev1.Response)) error {
	progress, err := progressOf(m)
	if err == nil {
		err = q.admitClient(c.Credentials)
	}
	if err != nil {
		return err
	}
	q.replica.Propose(replica.Proposal{
		Keepalive: &fsm.Keepalive{Client: c.ClientID, Verifier: q.verifier(c), Progress: progress}, Size: 64,
		Reply: q.onResult(c.Credentials, reply),
	})
	return nil
}

func (q *requestHandler) closeClient(c transport.Caller, m *kvoncev1.Close, reply func(*kvoncev1.Response)) error {
	if err := q.admitClient(c.Credentials); err != nil {
		return err
	}
	q.replica.Propose(replica.Proposal{
		Caller: q.queuedAs(c), // so that it follows the writes of its client
		Item: &fsm.Item{Kind: fsm.ItemClose, Close: fsm.Close{Client: c.ClientID, Verifier: q.verifier(c),
			First: m.GetFirstOutstanding(), Unresolved: m.GetUnresolved()}}, Size: 64,
		Reply: q.onResult(c.Credentials, reply),
	})
	return nil
}
