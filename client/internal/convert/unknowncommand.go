package convert

import (
	"strings"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// IsUnknownCommand reports whether a response rejects something that the cluster does not support yet.
func IsUnknownCommand(r *kvoncev1.Response) bool {
	return r.GetCode() == kvoncev1.Code_UNKNOWN_COMMAND || isUnknownCommandOf0110(r)
}

// isUnknownCommandOf0110 reports whether a node of version 0.11.0 rejected something that it lacks.
// Such a node calls it invalid, which a consumer would blame on the message.
func isUnknownCommandOf0110(r *kvoncev1.Response) bool {
	if r.GetCode() != kvoncev1.Code_INVALID_ARGUMENT {
		return false
	}
	return strings.HasSuffix(r.GetMessage(), " of an unknown kind") ||
		r.GetMessage() == "request: kind is missing or not supported by this node"
}
