// Package textstream reads text of any size that may have passed through a Windows shell.
package textstream

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"unicode/utf16"
	"unicode/utf8"
)

var errUTF16 = errors.New("the UTF-16 text is malformed or truncated; export the file again as UTF-8")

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
		return &utf16Reader{in: in, order: binary.LittleEndian}
	case bytes.HasPrefix(start, []byte("\xfe\xff")):
		_, _ = in.Discard(2)
		return &utf16Reader{in: in, order: binary.BigEndian}
	}
	return in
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

type utf16Reader struct {
	in    *bufio.Reader
	order binary.ByteOrder
	out   bytes.Buffer
	err   error
}

func (u *utf16Reader) Read(p []byte) (int, error) {
	for u.err == nil && u.out.Len() < len(p) {
		u.err = u.convertRune()
	}
	if u.out.Len() == 0 {
		return 0, u.err
	}
	return u.out.Read(p)
}

func (u *utf16Reader) convertRune() error {
	b, err := u.in.Peek(4)
	switch {
	case len(b) == 0 || (err != nil && !errors.Is(err, io.EOF)):
		return err
	case len(b) == 1:
		return errUTF16
	}
	r, size := rune(u.order.Uint16(b)), 2
	if utf16.IsSurrogate(r) {
		if len(b) < 4 {
			return errUTF16
		}
		if r, size = utf16.DecodeRune(r, rune(u.order.Uint16(b[2:]))), 4; r == utf8.RuneError {
			return errUTF16
		}
	}
	u.out.WriteRune(r)
	_, err = u.in.Discard(size)
	return err
}
