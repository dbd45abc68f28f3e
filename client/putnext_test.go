package client

import (
	"testing"
	"time"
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
