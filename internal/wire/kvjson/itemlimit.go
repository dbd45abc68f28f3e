package kvjson

import (
	"errors"
	"io"
)

// maxItemBytes limits the text of one key of a listing, which the decoder must hold in memory. It
// fits the largest key and value that a cluster can accept, even if JSON escapes each of their bytes.
const maxItemBytes = 32 << 20

var errItemTooLarge = errors.New("an item of the listing is too large")

// itemLimiter keeps a decoder from reading more than maxItemBytes beyond the last complete item.
type itemLimiter struct {
	source    io.Reader
	bytesRead int64
	itemStart int64 // an offset in the source
}

func (l *itemLimiter) Read(p []byte) (int, error) {
	allowed := l.itemStart + maxItemBytes - l.bytesRead
	if allowed <= 0 {
		return 0, errItemTooLarge
	}
	n, err := l.source.Read(p[:min(int64(len(p)), allowed)])
	l.bytesRead += int64(n)
	return n, err
}
