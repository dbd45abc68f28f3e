package watch

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
)

// A frame is the length of its body, a checksum, and the body. The checksum covers the bodies of
// all frames so far, so it also detects a frame that is missing or comes from another file.
const frameHeaderBytes = 8

var (
	castagnoli  = crc32.MakeTable(crc32.Castagnoli)
	errChecksum = errors.New("checksum mismatch")
)

type frameWriter struct {
	to  io.Writer
	sum uint32
}

func (w *frameWriter) write(body []byte) error {
	w.sum = crc32.Update(w.sum, castagnoli, body)
	var header [frameHeaderBytes]byte
	binary.BigEndian.PutUint32(header[:4], uint32(len(body)))
	binary.BigEndian.PutUint32(header[4:], w.sum)
	if _, err := w.to.Write(header[:]); err != nil {
		return err
	}
	_, err := w.to.Write(body)
	return err
}

type frameReader struct {
	from io.Reader
	sum  uint32
	body bytes.Buffer
}

// read returns the next frame's body, which is valid until the next call.
func (r *frameReader) read() ([]byte, error) {
	var header [frameHeaderBytes]byte
	if _, err := io.ReadFull(r.from, header[:]); err != nil {
		return nil, fmt.Errorf("incomplete frame: %w", err)
	}
	// The buffer grows only as data arrives, so a corrupt length cannot cause a huge allocation.
	length := int64(binary.BigEndian.Uint32(header[:4]))
	r.body.Reset()
	if _, err := io.CopyN(&r.body, r.from, length); err != nil {
		return nil, fmt.Errorf("incomplete frame: %w", err)
	}
	r.sum = crc32.Update(r.sum, castagnoli, r.body.Bytes())
	if r.sum != binary.BigEndian.Uint32(header[4:]) {
		return nil, errChecksum
	}
	return r.body.Bytes(), nil
}
