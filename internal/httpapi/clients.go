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
	out, err := a.node.ListClients(r.Context(), query)
	if err != nil { // the permission is already checked
		return reject(kvoncev1.Code_NOT_READY, "%s", status.Convert(err).Message())
	}
	clients := out.GetClients()
	page := kvjson.Object{"clients": objects(clients, kvjson.Client)}
	if out.GetMore() {
		page["next"] = r.nextPageURL("after", strconv.FormatUint(clients[len(clients)-1].GetId(), 10))
	}
	writeJSON(w, page)
	return nil
}
