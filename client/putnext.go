package client

import (
	"errors"
	"strings"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var (
	errPrefixWithoutSlash = errors.New("the prefix of OpPutNext must end in a slash")
	errPutNextOption      = errors.New("OpPutNext accepts no option other than TTL")
)

// OpPutNext creates a key that consists of prefix and 26 more bytes, and returns it in the Key field
// of its [OpResult]. The keys of a prefix sort in commit order, so a reader that resumes after the
// last key that it has seen misses none. The only option is [TTL].
//
// The prefix must end in a slash, and should hold no other keys. If one of them sorts after the new
// key, the whole transaction fails with [ErrLaterKeyExists].
func OpPutNext(prefix string, value []byte, options ...PutOption) Op {
	request, err := putOf(prefix, value, options)
	if err != nil {
		return Op{invalid: err}
	}
	if !strings.HasSuffix(prefix, "/") {
		return Op{invalid: errPrefixWithoutSlash}
	}
	put := request.op().GetPut() // An ephemeral put, or one that keeps its TTL, has another kind.
	if put == nil || put.GetReturnPrevious() {
		return Op{invalid: errPutNextOption}
	}
	next := &kvoncev1.PutNext{Prefix: put.GetKey(), Value: put.GetValue(), TtlMs: put.GetTtlMs()}
	return Op{pb: &kvoncev1.Op{Kind: &kvoncev1.Op_PutNext{PutNext: next}}}
}
