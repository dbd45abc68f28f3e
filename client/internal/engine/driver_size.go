package engine

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// checkSize rejects an oversized request that does not go through the session. A node would close
// its stream, which looks like an outage.
func checkSize(op string, request proto.Message) error {
	if proto.Size(request) > MaxRequestBytes {
		return tooLarge(op)
	}
	return nil
}

func tooLarge(op string) *Error {
	return &Error{
		Op: op, Code: convert.Code(kvoncev1.Code_REQUEST_TOO_LARGE), Outcome: NotApplied, Limit: MaxRequestBytes,
		Message: fmt.Sprintf("the request exceeds the limit of %d bytes", MaxRequestBytes),
	}
}
