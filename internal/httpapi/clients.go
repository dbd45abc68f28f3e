package httpapi

import (
	"net/http"
	"strconv"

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
		func(c *kvoncev1.ClientInfo) string { return strconv.FormatUint(c.GetId(), 10) })
	return nil
}
