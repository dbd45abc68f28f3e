package client

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestInvalidPutNextIsNotSent(t *testing.T) {
	for _, op := range []Op{
		OpPutNext("log", nil), OpPutNext("", nil), OpPutNext("log/", nil, TTL(-time.Second)),
		OpPutNext("log/", nil, Ephemeral()), OpPutNext("log/", nil, KeepTTL()), OpPutNext("log/", nil, ReturnPrevious()),
	} {
		_, err := Commands{}.Txn().Then(op).Commit(t.Context())
		requireNotApplied(t, ErrInvalid, err)
	}
}

func TestRelationThatTheNodeDoesNotKnowIsNotTheFaultOfTheMessage(t *testing.T) {
	ofLastRelease := &kvoncev1.Response{
		Code: kvoncev1.Code_INVALID_ARGUMENT, Message: "messages[1]: compare.relation is 6, must be 1 to 4",
	}
	require.False(t, isTxnFailure(convert.Error("process", "", ofLastRelease, NotApplied)))
}
