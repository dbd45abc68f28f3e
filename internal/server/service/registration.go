package service

import (
	"fmt"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/registry"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// register handles a request for a new client ID.
func (h *requestHandler) register(caller transport.Caller, m *kvoncev1.Register, reply replyFunc) error {
	registration, err := registrationOf(m)
	if err != nil {
		return err
	}
	if err := h.admitClient(caller.Credentials); err != nil {
		return err
	}
	respond := func(result fsm.Result, err error) { reply(h.registerResponse(result, err)) }
	h.replica.Propose(replica.Proposal{
		Caller: h.queuedAs(caller),
		Item:   registrationItem(h.replica.View(), caller.Credentials, registration),
		Size:   registrationBytes,
		Waiter: replica.ReplyFunc(respond),
	})
	return nil
}

func (h *requestHandler) registerResponse(r fsm.Result, err error) *kvoncev1.Response {
	if err != nil {
		return h.rejection(err)
	}
	out := responseTo(&r)
	h.countQuotaRejection(&r, out.Code)
	if r.Code == registry.Invalid { // The name has already been validated, so the TTL must be invalid.
		s := h.replica.View().Settings()
		out.Message = fmt.Sprintf("the TTL of a client, session or lock must be %d to %d ms "+
			"(settings client_ttl_min_ms and client_ttl_max_ms)",
			s[fsm.ClientTTLMin], s[fsm.ClientTTLMax])
		out.Limit = s[fsm.ClientTTLMax]
	}
	if c := r.Client; c != nil {
		clusterID := h.replica.View().ClusterID()
		out.Result = &kvoncev1.Response_Registered{Registered: &kvoncev1.Registered{
			ClientId: c.ID, TtlMs: c.TTL, Window: c.Window, Ordered: c.Ordered, Incarnation: clusterID[:]}}
	}
	return out
}

// keepalive renews a client's registration, and records its progress.
func (h *requestHandler) keepalive(caller transport.Caller, m *kvoncev1.Progress, reply replyFunc) error {
	progress, err := progressOf(m)
	if err != nil {
		return err
	}
	if err := h.admitClient(caller.Credentials); err != nil {
		return err
	}
	h.replica.Propose(replica.Proposal{
		Keepalive: &fsm.Keepalive{Client: caller.ClientID, Verifier: h.verifier(caller), Progress: progress},
		Size:      keepaliveBytes,
		Waiter:    &responder{h, caller.Credentials, reply},
	})
	return nil
}

// closeClient unregisters a client.
func (h *requestHandler) closeClient(caller transport.Caller, m *kvoncev1.Close, reply replyFunc) error {
	if err := h.admitClient(caller.Credentials); err != nil {
		return err
	}
	closing := fsm.Close{
		Client:     caller.ClientID,
		Verifier:   h.verifier(caller),
		First:      m.GetFirstOutstanding(),
		Unresolved: m.GetUnresolved(),
	}
	h.replica.Propose(replica.Proposal{
		Caller: h.queuedAs(caller), // so that it follows the writes of its client
		Item:   &fsm.Item{Kind: fsm.ItemClose, Close: closing},
		Size:   closeBytes,
		Waiter: &responder{h, caller.Credentials, reply},
	})
	return nil
}
