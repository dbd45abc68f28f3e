package backup

import (
	"bufio"
	"bytes"
	"errors"
	"io"

	"github.com/cespare/xxhash/v2"
)

// verifyChecksum verifies a snapshot without decoding its records. At every feature level, a
// snapshot ends with the XXH64 hash of all preceding bytes.
func verifyChecksum(snapshot io.Reader) error {
	in, sum := bufio.NewReaderSize(snapshot, 64<<10), xxhash.New()
	for {
		b, err := in.Peek(in.Size())
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		body := len(b) - sum.Size()
		if body < 0 {
			return io.ErrUnexpectedEOF
		}
		_, _ = sum.Write(b[:body]) // hash writes never fail
		if err == nil {
			_, _ = in.Discard(body) // cannot fail, because the bytes are buffered
		} else if bytes.Equal(b[body:], sum.Sum(nil)) {
			return nil
		} else {
			return errors.New("snapshot is corrupt: checksum mismatch")
		}
	}
}
