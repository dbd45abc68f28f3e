package kvjson

import "github.com/kvonce/kvonce/transport/kvoncev1"

// Warnings returns the warnings in a node's status. The list is never nil, so it is never rendered
// as JSON null.
func Warnings(r *kvoncev1.StatusResponse) []Object {
	list := []Object{}
	for _, w := range r.GetWarnings() {
		list = append(list, Object{"name": w.GetName(), "message": w.GetMessage()})
	}
	return list
}
