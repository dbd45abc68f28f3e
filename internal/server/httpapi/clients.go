package httpapi

import (
	"net/http"
	"strconv"
	"strings"

	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// listClients returns a page of the client registry, from this node's state.
func (a *api) listClients(w http.ResponseWriter, r *request) *problem.Details {
	query := &kvoncev1.ListClientsRequest{
		AfterId: parameter(r, "after", 0, parseUnsigned), Limit: parameter(r, "limit", 0, parseUnsigned)}
	if r.invalid != nil {
		return r.invalid
	}
	// The router has checked the permission, but possibly against outdated rules. ListClients
	// checks the permission again once the state is loaded. If that second check fails, the router
	// will deny the request when the caller retries.
	out, err := a.node.ListClients(r.Context(), query)
	if err != nil {
		return reject(kvoncev1.Code_NOT_READY, "%s", status.Convert(err).Message())
	}
	writePage(w, r, "clients", out.GetClients(), out.GetMore(), kvjson.Client,
		strconv.FormatUint(lastOf(out.GetClients()).GetId(), 10))
	return nil
}

// expireClients expires the clients that the query names. It is idempotent, so it stores no
// Idempotency-Key and works while the inbox is full.
func (a *api) expireClients(w http.ResponseWriter, r *request) *problem.Details {
	if r.hasBody() {
		return badRequest("%s takes no request body; pass the client IDs in the query", r.operation.path)
	}
	m := &kvoncev1.ExpireClients{}
	for text := range strings.SplitSeq(r.query.Get("ids"), ",") {
		id, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			return badRequest("query parameter ids must list client IDs, separated by commas; %.32q is not one", text)
		}
		m.Ids = append(m.Ids, id)
	}
	c := &kvoncev1.Command{Kind: &kvoncev1.Command_ExpireClients{ExpireClients: m}}
	out := a.node.Call(r.Context(), &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: c}})
	if out.GetCode() != kvoncev1.Code_OK {
		return problemOf(out)
	}
	ops := out.GetCommand().GetOps()
	writeJSON(w, kvjson.Object{"expired": ops[0].GetDeleted(), "keys": ops[1].GetDeleted(), "more": ops[0].GetMore()})
	return nil
}
