// Package backup implements the backup file format and the retention of scheduled backups. A backup
// file consists of a header line and a compressed snapshot. The file is streamed, so it may be
// larger than memory.
//
//	kvonce backup 1 {"cluster_name":"kvonce",...} 0123456789abcdef
//
// The last field of the header line is the XXH64 hash of the text before the last space. One
// Zstandard frame (RFC 8878) follows the line. The snapshot in that frame has its own checksum and
// digest. An older client verifies a backup by that checksum alone, so no feature level may change it.
package backup

import (
	"bufio"
	"cmp"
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
	"github.com/kvonce/kvonce/fsm/inbox"
)

const (
	magic  = "kvonce backup "
	format = 1
	// partedFormat marks a base of the continuous backup whose archived messages are in other
	// objects. No version may mistake it for a complete backup.
	partedFormat = 2
	// maxHeaderBytes is the maximum length of the header line.
	maxHeaderBytes = 64 << 10
)

// Header describes a backup's origin. Readers ignore unknown fields.
type Header struct {
	ClusterName string `json:"cluster_name"`
	// Cluster is the cluster's ID (incarnation) in hexadecimal.
	Cluster string `json:"cluster"`
	// Node and Version identify the node that took the backup. Time is the time of the backup,
	// according to that node's clock.
	Node    string    `json:"node"`
	Version string    `json:"version"`
	Time    time.Time `json:"time"`
	// Index is the index of the last log entry in the backup.
	Index uint64 `json:"index"`
	// FeatureLevel is the feature level that a kvonce version must support in order to restore the
	// backup.
	FeatureLevel uint64 `json:"feature_level"`
}

// InvalidError reports that a file is not a usable backup.
type InvalidError struct{ Reason string }

func (e *InvalidError) Error() string { return e.Reason }

func invalid(format string, args ...any) error { return &InvalidError{fmt.Sprintf(format, args...)} }

// Write writes a backup of an immutable state. The node and version arguments identify the node
// that takes the backup.
func Write(w io.Writer, s *fsm.State, node, version string, now time.Time) error {
	return write(w, format, s.WriteSnapshot, s, node, version, now)
}

// WriteParted is like Write, but stores only the extent of the archived messages.
func WriteParted(w io.Writer, s *fsm.State, node, version string, now time.Time) error {
	return write(w, partedFormat, s.WriteLocalSnapshot, s, node, version, now)
}

func write(w io.Writer, format int, snapshot func(io.Writer) error, s *fsm.State, node, version string, now time.Time) error {
	cluster := s.ClusterID()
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
	z, err := Compress(w)
	if err != nil {
		return err
	}
	if err := snapshot(z); err != nil {
		return err
	}
	return z.Close()
}

// Compress starts a Zstandard frame. It uses one goroutine and the fastest level, because the node
// is also serving requests.
func Compress(w io.Writer) (*zstd.Encoder, error) {
	return zstd.NewWriter(w, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithWindowSize(1<<20))
}

// Decompress reads the output of Compress.
func Decompress(r io.Reader) (*zstd.Decoder, error) {
	return zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(8<<20))
}

// open reads the header and returns a decoder for the compressed snapshot that follows.
func open(r io.Reader, format uint64) (h Header, content *zstd.Decoder, err error) {
	in := bufio.NewReaderSize(r, maxHeaderBytes)
	if h, err = readHeader(in, format); err != nil {
		return h, nil, err
	}
	content, err = Decompress(in)
	return h, content, err
}

func readHeader(in *bufio.Reader, format uint64) (h Header, err error) {
	start, err := in.Peek(len(magic))
	switch {
	case err != nil && !errors.Is(err, io.EOF):
		return h, err
	case len(start) == 0:
		return h, invalid("the file is empty")
	case string(start) != magic:
		return h, invalid("the file is not a kvonce backup")
	}
	text, err := in.ReadSlice('\n')
	switch {
	case errors.Is(err, io.EOF):
		return h, invalid("the file is truncated after %d bytes", len(text))
	case errors.Is(err, bufio.ErrBufferFull):
		return h, invalid("the backup header is corrupt")
	case err != nil:
		return h, err
	}
	return parseHeader(strings.TrimSuffix(string(text), "\n"), format)
}

// parseHeader parses the header line. It checks the format version first, because the layout of the
// rest of the line depends on it.
func parseHeader(text string, format uint64) (h Header, err error) {
	number, _, _ := strings.Cut(strings.TrimPrefix(text, magic), " ")
	if n, err := strconv.ParseUint(number, 10, 32); err == nil && n > partedFormat {
		return h, invalid("the backup has format %d, but this version supports up to %d; use a newer version", n, partedFormat)
	} else if err == nil && n > format {
		return h, invalid("the file is a base of a continuous backup, and lacks the archived messages; " +
			"pass the backup's location to 'kvnode restore' or 'kvnode backup verify'")
	}
	end := strings.LastIndexByte(text, ' ')
	line, sum := text[:end], text[end+1:]
	head := fmt.Sprintf("%s%d ", magic, format)
	if sum != fmt.Sprintf("%016x", xxhash.Sum64String(line)) || !strings.HasPrefix(line, head) {
		return h, invalid("the backup header is corrupt")
	}
	if err := json.Unmarshal([]byte(line[len(head):]), &h); err != nil {
		return h, invalid("the backup header is corrupt: %v", err)
	}
	return h, nil
}

// checkLevel returns an error if this version cannot decode the backup's records.
func (h Header) checkLevel() error {
	if h.FeatureLevel > fsm.FeatureLevel {
		return invalid("the backup has feature level %d, but this version supports up to %d; use version %s or later",
			h.FeatureLevel, fsm.FeatureLevel, h.Version)
	}
	return nil
}

// Read returns the state that a backup holds. It verifies the whole file first.
func Read(r io.Reader) (*fsm.State, Header, error) { return load(r, format, fsm.ReadSnapshot) }

// ReadParted reads the output of WriteParted. The caller must provide the archived messages.
func ReadParted(r io.Reader) (*fsm.State, Header, error) {
	return load(r, partedFormat, fsm.ReadLocalSnapshot)
}

// Import is like Read, but passes finished messages to the archive function instead of loading them
// into memory; see [fsm.ImportSnapshotWith].
func Import(r io.Reader, begin func(*fsm.State), archive func(*inbox.Record) error) (*fsm.State, Header, error) {
	var archiveErr error
	s, h, err := read(r, format, func(h Header, content io.Reader) (*fsm.State, error) {
		if err := h.checkLevel(); err != nil {
			return nil, err
		}
		return fsm.ImportSnapshotWith(content, begin, func(r *inbox.Record) error {
			archiveErr = archive(r)
			return archiveErr
		})
	})
	return s, h, cmp.Or(archiveErr, err) // a failed write to the archive does not mean that the backup is invalid
}

// Inspect verifies a backup and counts its contents without loading them into memory. If the backup
// has a newer feature level than this version supports, Inspect verifies only its checksums and
// returns nil contents.
func Inspect(r io.Reader) (*fsm.Contents, Header, error) {
	return read(r, format, func(h Header, content io.Reader) (*fsm.Contents, error) {
		if h.checkLevel() != nil {
			return nil, verifyChecksum(content)
		}
		return fsm.ReadContents(content)
	})
}

// load decodes the state in a backup whose feature level this version supports.
func load(r io.Reader, format uint64, decode func(io.Reader) (*fsm.State, error)) (*fsm.State, Header, error) {
	return read(r, format, func(h Header, content io.Reader) (*fsm.State, error) {
		if err := h.checkLevel(); err != nil {
			return nil, err
		}
		return decode(content)
	})
}

func read[T any](r io.Reader, format uint64, decode func(Header, io.Reader) (*T, error)) (*T, Header, error) {
	source := &trackingReader{Reader: r}
	h, content, err := open(source, format)
	if err != nil {
		return nil, h, err
	}
	defer content.Close()
	got, err := decode(h, content)
	switch {
	case err == nil:
		return got, h, nil
	case source.err != nil:
		return nil, h, source.err
	case errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, io.EOF):
		return nil, h, invalid("the file is truncated after %d bytes", source.n)
	}
	return nil, h, invalid("%v", err)
}

// trackingReader distinguishes an I/O error from invalid content.
type trackingReader struct {
	io.Reader
	n   int64
	err error
}

// Read implements io.Reader.
func (w *trackingReader) Read(b []byte) (int, error) {
	n, err := w.Reader.Read(b)
	w.n += int64(n)
	if err != nil && !errors.Is(err, io.EOF) {
		w.err = err
	}
	return n, err
}
