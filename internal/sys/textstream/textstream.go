// Package textstream reads text of any size that may have passed through a Windows shell.
package textstream

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"unicode/utf8"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

var errUTF16 = errors.New("the UTF-16 text is malformed or truncated; save it as UTF-8")

// Decode strips a UTF-8 byte order mark, and converts UTF-16 that has one to UTF-8. Malformed
// UTF-16 is a read error, because a replacement character would change a key. Other input is
// unchanged. Decode reads the start of r before it returns.
func Decode(r io.Reader) io.Reader {
	in := bufio.NewReader(Sticky(r))
	start, _ := in.Peek(3) // the next read repeats any error
	switch {
	case bytes.HasPrefix(start, []byte("\ufeff")):
		_, _ = in.Discard(3) // the bytes are buffered
	case bytes.HasPrefix(start, []byte("\xff\xfe")):
		_, _ = in.Discard(2)
		return decodeUTF16(in, unicode.LittleEndian)
	case bytes.HasPrefix(start, []byte("\xfe\xff")):
		_, _ = in.Discard(2)
		return decodeUTF16(in, unicode.BigEndian)
	}
	return in
}

func decodeUTF16(r io.Reader, order unicode.Endianness) io.Reader {
	utf16 := unicode.UTF16(order, unicode.IgnoreBOM)
	return transform.NewReader(r, losslessDecoder{utf16.NewDecoder(), utf16.NewEncoder()})
}

// losslessDecoder fails where its Decoder substitutes U+FFFD for malformed input. Well-formed input
// may contain that character too, but only such input is the same when it is encoded again.
type losslessDecoder struct {
	*encoding.Decoder
	encoder *encoding.Encoder
}

func (d losslessDecoder) Transform(dst, src []byte, atEOF bool) (nDst, nSrc int, err error) {
	nDst, nSrc, err = d.Decoder.Transform(dst, src, atEOF)
	replacement := bytes.Index(dst[:nDst], []byte(string(utf8.RuneError)))
	if replacement < 0 {
		return nDst, nSrc, err
	}
	encoded, encodeErr := d.encoder.Bytes(dst[:nDst])
	if encodeErr != nil || !bytes.Equal(encoded, src[:nSrc]) {
		return replacement, nSrc, errUTF16
	}
	return nDst, nSrc, err
}

// Sticky returns a reader that repeats the first error of r, which a bufio.Reader reports only once.
func Sticky(r io.Reader) io.Reader { return &stickyReader{r: r} }

type stickyReader struct {
	r   io.Reader
	err error
}

func (s *stickyReader) Read(p []byte) (n int, _ error) {
	if s.err == nil {
		n, s.err = s.r.Read(p)
	}
	return n, s.err
}
