// Package backup has the file format of a backup: a line that says what it is, and the state as the state machine writes it, compressed. Both are
// streams, so that a backup may be larger than memory.
//
//	kvonce backup 1 {"cluster_name":"kvonce",...} 0123456789abcdef
//
// The line ends with the XXH64 of what stands before the last space. After it comes one frame of Zstandard (RFC 8878); what is in it carries a
// checksum and a digest of its own.
package backup

import (
	"bufio"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/klauspost/compress/zstd"

	"github.com/kvonce/kvonce/fsm"
)

const (
	magic  = "kvonce backup "
	format = 1
	// maxHeader bounds the first line, in bytes.
	maxHeader = 64 << 10
)

// Header says where a backup comes from. Readers ignore fields that they don't know.
type Header struct {
	ClusterName string `json:"cluster_name"`
	// Cluster is the incarnation of the cluster, in hexadecimal digits.
	Cluster string `json:"cluster"`
	// Node took the backup, with this version, at a time of its own clock.
	Node    string    `json:"node"`
	Version string    `json:"version"`
	Time    time.Time `json:"time"`
	// Index is that of the last log entry that the backup contains.
	Index uint64 `json:"index"`
	// FeatureLevel is what a version must know to restore it.
	FeatureLevel uint64 `json:"feature_level"`
}

// InvalidError says why a file is no backup that can be used.
type InvalidError struct{ Reason string }

func (e *InvalidError) Error() string { return e.Reason }

func invalid(format string, args ...any) error { return &InvalidError{fmt.Sprintf(format, args...)} }

// Write writes a backup of a state that doesn't change. Node and version are those of who takes it.
func Write(w io.Writer, s *fsm.State, node, version string, now time.Time) error {
	cluster := s.Incarnation()
	h := Header{ClusterName: s.ClusterName(), Cluster: hex.EncodeToString(cluster[:]), Node: node, Version: version, Time: now.UTC().Truncate(time.Second),
		Index: s.Index(), FeatureLevel: s.Level()}
	text, err := json.Marshal(h)
	if err != nil {
		return err
	}
	line := fmt.Sprintf("%s%d %s", magic, format, text)
	if _, err := fmt.Fprintf(w, "%s %016x\n", line, xxhash.Sum64String(line)); err != nil {
		return err
	}
	// One goroutine, and the fastest level: whoever takes a backup has other work too.
	z, err := zstd.NewWriter(w, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithWindowSize(1<<20))
	if err != nil {
		return err
	}
	if err := s.WriteSnapshot(z); err != nil {
		return err
	}
	return z.Close()
}

// open reads the header, and returns what follows it.
func open(r io.Reader) (h Header, content *zstd.Decoder, err error) {
	in := bufio.NewReaderSize(r, maxHeader)
	if h, err = readHeader(in); err != nil {
		return h, nil, err
	}
	content, err = zstd.NewReader(in, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(8<<20))
	return h, content, err
}

func readHeader(in *bufio.Reader) (h Header, err error) {
	start, err := in.Peek(len(magic))
	switch {
	case err != nil && !errors.Is(err, io.EOF):
		return h, err
	case len(start) == 0:
		return h, invalid("it is empty")
	case string(start) != magic:
		return h, invalid("it isn't a backup of kvonce")
	}
	text, err := in.ReadSlice('\n')
	switch {
	case errors.Is(err, io.EOF):
		return h, invalid("it is cut off after %d bytes", len(text))
	case errors.Is(err, bufio.ErrBufferFull):
		return h, invalid("its first line is damaged")
	case err != nil:
		return h, err
	}
	return parseHeader(strings.TrimSuffix(string(text), "\n"))
}

// parseHeader looks at the format first: what else is in the line depends on it.
func parseHeader(text string) (h Header, err error) {
	number, _, _ := strings.Cut(strings.TrimPrefix(text, magic), " ")
	if n, err := strconv.ParseUint(number, 10, 32); err == nil && n > format {
		return h, invalid("it has format %d, this version knows %d: take a newer version", n, format)
	}
	end := strings.LastIndexByte(text, ' ')
	line, sum := text[:end], text[end+1:]
	head := fmt.Sprintf("%s%d ", magic, format)
	if sum != fmt.Sprintf("%016x", xxhash.Sum64String(line)) || !strings.HasPrefix(line, head) {
		return h, invalid("its first line is damaged")
	}
	if err := json.Unmarshal([]byte(line[len(head):]), &h); err != nil {
		return h, invalid("its first line is damaged: %v", err)
	}
	if h.FeatureLevel > fsm.FeatureLevel {
		return h, invalid("it has feature level %d, this version (of %d) can't read it: take a newer version, %s or later", h.FeatureLevel, fsm.FeatureLevel, h.Version)
	}
	return h, nil
}

// Read returns the state that a backup holds. It reads to the end, and returns nothing of one that is damaged.
func Read(r io.Reader) (*fsm.State, Header, error) { return read(r, fsm.ReadSnapshot) }

// Inspect reads a backup to its end as Read does, and only counts. It needs no memory for the content.
func Inspect(r io.Reader) (*fsm.Contents, Header, error) { return read(r, fsm.ReadContents) }

func read[T any](r io.Reader, from func(io.Reader) (*T, error)) (*T, Header, error) {
	source := &watched{Reader: r}
	h, content, err := open(source)
	if err != nil {
		return nil, h, err
	}
	defer content.Close()
	got, err := from(content)
	switch {
	case err == nil:
		return got, h, nil
	case source.err != nil:
		return nil, h, source.err
	case errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, io.EOF):
		return nil, h, invalid("it is cut off after %d bytes", source.n)
	}
	return nil, h, invalid("%v", err)
}

// watched tells a source that can't be read from one with the wrong content.
type watched struct {
	io.Reader
	n   int64
	err error
}

// Read implements io.Reader.
func (w *watched) Read(b []byte) (int, error) {
	n, err := w.Reader.Read(b)
	w.n += int64(n)
	if err != nil && !errors.Is(err, io.EOF) {
		w.err = err
	}
	return n, err
}
