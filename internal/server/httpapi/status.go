package httpapi

import (
	_ "embed"
	"net/http"

	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/internal/wire/problem"
)

//go:embed openapi.json
var openAPI []byte

func (a *api) describe(w http.ResponseWriter, _ *request) *problem.Details {
	w.Header().Set("Content-Type", jsonText)
	_, _ = w.Write(openAPI) // fails only if the client has disconnected
	return nil
}

// status reports this node's status and its view of the members.
func (a *api) status(w http.ResponseWriter, _ *request) *problem.Details {
	s := a.node.Describe()
	out := kvjson.Status(s)
	out["members"] = objects(s.GetMembers(), kvjson.Member)
	writeJSON(w, out)
	return nil
}

// whoAmI reports the user that the caller's credentials identify.
func (a *api) whoAmI(w http.ResponseWriter, r *request) *problem.Details {
	user, denial := a.node.WhoAmI(r.Context(), r.operation.path)
	if denial != nil {
		return problemOf(denial)
	}
	writeJSON(w, kvjson.Object{"user": user, "readable": objects(a.node.DataGrants(user), readableJSON)})
	return nil
}

func readableJSON(g access.Grant) kvjson.Object {
	o := kvjson.Object{"space": "keys", "prefix": g.Beginning}
	if g.Space == access.Messages {
		o["space"] = "messages"
	}
	o.Bytes("name", []byte(g.Name))
	return o
}
