package service

import (
	"fmt"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// A newer client can send what this version lacks. That is not an invalid request: it succeeds after
// an upgrade, so a consumer must not blame its message. The node reports it as UNKNOWN_COMMAND.

// unknownError reports a part of a request that this version does not know.
type unknownError struct{ field string }

func (e *unknownError) Error() string {
	return fmt.Sprintf("%s is of an unknown kind; if the client is newer than the node, upgrade all members "+
		"('kvclient status' shows their versions)", e.field)
}

func unknownKind(field string) error { return &unknownError{field} }

// missingOrUnknownKind returns the error for a message in which this version sees no kind.
func missingOrUnknownKind(field string, m proto.Message) error {
	if hasUnknownFields(m) {
		return unknownKind(field)
	}
	return invalid(field, "is missing")
}

// hasUnknownFields reports whether decoding has set a field aside, such as a later version's kind.
func hasUnknownFields(m proto.Message) bool { return len(m.ProtoReflect().GetUnknown()) > 0 }

// checkEnum returns an error for a value that this version of the protocol does not define.
func checkEnum(field string, value protoreflect.Enum) error {
	if value.Descriptor().Values().ByNumber(value.Number()) == nil {
		return unknownKind(field)
	}
	return nil
}
