package kvjson

import (
	"strings"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Event renders a watch event. A put event includes all fields of the key. Other event types
// include only the key's name and the revision of the change.
func Event(e *kvoncev1.Event) Object {
	var o Object
	if e.GetType() == kvoncev1.Event_PUT {
		o = KeyValue(e.GetKv(), true)
	} else {
		o = Object{"mod_revision": e.GetKv().GetModRevision()}
		o.Bytes("key", e.GetKv().GetKey())
	}
	o["type"] = strings.ToLower(e.GetType().String())
	return o
}
