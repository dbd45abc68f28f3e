package fsm

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"

	"github.com/cespare/xxhash/v2"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/cow"
	"github.com/kvonce/kvonce/registry"
)

// snapshotMagic is the magic number and format version at the start of a snapshot. It is followed
// by records encoded as (kind, length, bytes):
//   - the head record
//   - the records of each table in key order (from feature level 3, finished messages are in queue
//     order)
//   - an end record (kind 0) with the record count and the digest
//
// The snapshot ends with the XXH64 checksum of all preceding bytes.
const snapshotMagic = "KVONCE\x00\x01"

const (
	kindEnd = 0
	// maxRecordBytes limits the size of a record before memory is allocated for it. It exceeds the
	// size of the largest response.
	maxRecordBytes = 64 * mib
)

// errCorruptSnapshot is wrapped by every error caused by invalid snapshot content.
var errCorruptSnapshot = errors.New("snapshot is corrupt")

// ErrCorrupt means that the state does not match its own digest. WriteSnapshot returns an error
// that wraps ErrCorrupt in that case.
var ErrCorrupt = errors.New("the state in memory is corrupt")

// WriteSnapshot streams the whole state to w, including archived messages. It recomputes the digest
// from the records it writes and returns [ErrCorrupt] on a mismatch, so that memory corruption does
// not spread. The state must not change during the call; use [State.Copy].
func (s *State) WriteSnapshot(w io.Writer) error {
	return inbox.CatchArchiveError(func() error { return s.writeSnapshot(w, inbox.NewExtent(), s.inbox.Records) })
}

// recordScan calls a callback for each record until the callback returns false.
type recordScan func(func(kind byte, rec cow.Record) bool)

// writeSnapshot writes a snapshot that contains the records from inboxRecords. For archived
// records, the snapshot contains only their extent.
func (s *State) writeSnapshot(w io.Writer, archived inbox.Extent, inboxRecords recordScan) error {
	out := &snapshotWriter{w: bufio.NewWriterSize(w, 1<<18), sum: xxhash.New()}
	out.write([]byte(snapshotMagic))
	out.headRecord(s.index, s.term, s.appendHead(nil))
	out.digest += archived.Digest()
	archived.Records(out.row)
	s.nodes.Scan(func(n *Node) bool { return out.row(kindNode, n) })
	if !s.access.rules.Empty() {
		out.row(kindAccess, s.access)
	}
	if s.locksFrom != 0 {
		out.canonical(kindLocks, s.locksRecord())
	}
	if len(s.anchors.list) > 0 {
		out.row(kindAnchors, s.anchors)
	}
	s.keys.keys.Ascend("", out.key)
	s.clients.Records(out.row)
	inboxRecords(out.row)
	if out.err == nil && out.digest != s.Digest() {
		return fmt.Errorf("%w: its records have digest %016x, expected %016x", ErrCorrupt, out.digest, s.Digest())
	}
	return out.end()
}

// digestOf returns a snapshot record's contribution to the digest.
func digestOf(kind byte, record []byte) uint64 {
	switch {
	case describesExtent(kind):
		return 0
	case kind == inbox.KindFinished:
		return cow.Hash(inbox.KindRecord, record)
	}
	return cow.Hash(kind, record)
}

// snapshotWriter writes the records of a snapshot. A row is any record except the head and the end.
type snapshotWriter struct {
	w       *bufio.Writer
	sum     hash.Hash64 // checksum of all bytes written so far
	prefix  []byte      // buffer for a record's kind and length
	scratch []byte      // buffer for a row's encoding
	rows    uint64      // number of rows written so far
	digest  uint64      // digest of the state written so far
	err     error       // the first write error, after which nothing is written
}

func (o *snapshotWriter) write(b []byte) {
	if o.err != nil {
		return
	}
	_, _ = o.sum.Write(b) // hash writes never fail
	_, o.err = o.w.Write(b)
}

func (o *snapshotWriter) record(kind byte, b []byte) {
	o.prefix = append(o.prefix[:0], kind)
	o.prefix = binary.AppendUvarint(o.prefix, uint64(len(b)))
	o.write(o.prefix)
	o.write(b)
}

// headRecord writes the log position and the output of State.appendHead as one record. The digest
// does not cover the log position.
func (o *snapshotWriter) headRecord(index, term uint64, head []byte) {
	b := binary.BigEndian.AppendUint64(nil, index)
	b = binary.BigEndian.AppendUint64(b, term)
	b = append(b, head...)
	o.record(kindHead, b)
	o.digest += cow.Hash(kindHead, head)
}

// row writes a table record. It returns false once a write has failed, which stops the scan.
func (o *snapshotWriter) row(kind byte, r cow.Record) bool {
	return o.canonical(kind, r.Append(o.scratch[:0]))
}

// key writes a record of the key space.
func (o *snapshotWriter) key(p packed) bool { return o.canonical(kindKey, append(o.scratch[:0], p...)) }

// canonical is like row for a record that is already encoded. It reuses b as the next row's buffer.
func (o *snapshotWriter) canonical(kind byte, b []byte) bool {
	o.scratch = b
	o.digest += digestOf(kind, b)
	o.rows++
	o.record(kind, b)
	return o.err == nil
}

func (o *snapshotWriter) end() error {
	o.record(kindEnd, binary.BigEndian.AppendUint64(canon.AppendUint(nil, o.rows), o.digest))
	o.write(binary.BigEndian.AppendUint64(nil, o.sum.Sum64()))
	if o.err == nil {
		o.err = o.w.Flush()
	}
	return o.err
}

// ReadSnapshot loads a state from a snapshot and verifies record order, checksum and digest. It
// returns no partial state if the snapshot is corrupt or has an unsupported version.
func ReadSnapshot(r io.Reader) (*State, error) {
	s := New()
	finish := func() (uint64, error) { return s.Digest(), nil }
	if err := readRecords(r, s.loadHead, s.loadRecord, finish); err != nil {
		return nil, err
	}
	return s, nil
}

// readRecords reads a snapshot. It passes the head record to the loadHead callback, and every other
// record to the load callback. At the end it verifies the checksum, and the digest returned by the
// finish callback.
func readRecords(
	r io.Reader,
	loadHead func([]byte) error,
	load func(kind byte, b []byte) error,
	finish func() (digest uint64, err error),
) error {
	in := openSnapshot(r, loadHead)
	for in.err == nil {
		kind, b := in.record()
		if kind == kindEnd && in.err == nil {
			digest, err := finish()
			in.check(err)
			return in.end(b, digest)
		}
		in.rows++
		in.checkOrder(kind)
		if in.err == nil {
			in.check(load(kind, b))
		}
	}
	return in.err
}

// openSnapshot reads the magic number and the head, and returns a reader positioned at the next
// record.
func openSnapshot(r io.Reader, loadHead func([]byte) error) *snapshotReader {
	in := &snapshotReader{r: bufio.NewReaderSize(r, 1<<18), sum: xxhash.New()}
	magic := in.read(len(snapshotMagic))
	if in.err == nil && string(magic) != snapshotMagic {
		in.err = errors.New("not a snapshot, or an unsupported snapshot version")
	}
	kind, head := in.record()
	if in.err == nil && kind != kindHead {
		in.fail("missing header record")
	}
	if in.err == nil {
		in.check(loadHead(head))
	}
	return in
}

// loadHead decodes the record that snapshotWriter.headRecord writes.
func (s *State) loadHead(b []byte) error {
	const positionBytes = 16 // the index and the term
	if len(b) < positionBytes {
		return canon.ErrShort
	}
	s.index = binary.BigEndian.Uint64(b)
	s.term = binary.BigEndian.Uint64(b[8:])
	r := canon.NewReader(b[positionBytes:])
	s.time = r.Uint()
	s.wall = r.Uint()
	s.keys.revision = r.Uint()
	s.clients.SetLastID(r.Uint())
	s.loadPhase(r)
	genesis := decodeGenesis(r)
	s.adoptGenesis(&genesis)
	s.levelChanges = decodeLevelChanges(r)
	s.predecessors = decodePredecessors(r)
	s.applyExpiryRules()
	return r.Done()
}

func (s *State) loadRecord(kind byte, b []byte) error {
	switch kind {
	case kindNode:
		r := canon.NewReader(b)
		n := decodeNode(r)
		if err := r.Done(); err != nil {
			return err
		}
		pushed := s.nodes.Push(n.ID, n)
		if !pushed {
			return fmt.Errorf("node %q is duplicated or out of order", n.ID)
		}
		return nil
	case kindAccess:
		return s.loadAccess(b)
	case kindLocks:
		return s.loadLocks(b)
	case kindAnchors:
		return s.loadAnchors(b)
	case kindKey:
		return s.keys.load(b)
	case registry.KindClient, registry.KindResponse, registry.KindTombstone:
		return s.clients.Load(kind, b)
	case inbox.KindFence, inbox.KindConsumer, inbox.KindRecord, inbox.KindFinished, inbox.KindEntity,
		inbox.KindDeadLetter, inbox.KindPause, inbox.KindStop:
		return s.inbox.Load(kind, b)
	case inbox.KindBound, inbox.KindSegment:
		return errNeedsArchive
	}
	return fmt.Errorf("unknown record kind %d", kind)
}

// tableOrder lists the record kinds in the order in which they appear in a snapshot.
var tableOrder = [...]byte{inbox.KindBound, inbox.KindSegment,
	kindNode, kindAccess, kindLocks, kindAnchors, kindKey, registry.KindClient, registry.KindResponse, registry.KindTombstone,
	inbox.KindFence, inbox.KindConsumer, inbox.KindRecord, inbox.KindFinished, inbox.KindEntity, inbox.KindDeadLetter,
	inbox.KindPause, inbox.KindStop}

// snapshotReader reads the records of a snapshot.
type snapshotReader struct {
	r     *bufio.Reader
	sum   *xxhash.Digest // checksum of all bytes read so far
	buf   []byte         // backs the slice that read returned last
	rows  uint64         // number of records so far, excluding the head and the end
	table int            // index in tableOrder of the previous row; never decreases
	err   error          // the first error, after which nothing is read
}

// checkOrder checks that a row belongs to the same table as the previous row, or to a later one.
func (in *snapshotReader) checkOrder(kind byte) {
	at := bytes.IndexByte(tableOrder[in.table:], kind)
	if at < 0 {
		in.fail(fmt.Sprintf("record of kind %d is out of order", kind))
		return
	}
	in.table += at
}

// check keeps the first error. A failed file operation proves nothing about the snapshot's content.
func (in *snapshotReader) check(err error) {
	if in.err != nil || err == nil {
		return
	}
	in.err = err
	if !isFileError(err) {
		in.err = fmt.Errorf("%w: %w", errCorruptSnapshot, err)
	}
}

func isFileError(err error) bool {
	_, ok := errors.AsType[*fs.PathError](err)
	return ok
}

func (in *snapshotReader) fail(text string) { in.check(errors.New(text)) }

// read returns the next n bytes. The slice is valid until the next call.
func (in *snapshotReader) read(n int) []byte {
	if in.err != nil {
		return nil
	}
	if cap(in.buf) < n {
		in.buf = make([]byte, n)
	}
	b := in.buf[:n]
	if _, err := io.ReadFull(in.r, b); err != nil {
		in.check(err)
		return nil
	}
	_, _ = in.sum.Write(b) // hash writes never fail
	return b
}

func (in *snapshotReader) record() (kind byte, b []byte) {
	head := in.read(1)
	if in.err != nil {
		return 0, nil
	}
	kind = head[0]
	varint := byteReader{in: in}
	length, err := binary.ReadUvarint(&varint)
	padded := varint.count > 1 && varint.last == 0 // A shorter encoding of the length exists.
	switch {
	case err != nil:
		in.check(err)
	case length > maxRecordBytes || padded:
		in.fail("record length is too large or not canonical")
	}
	return kind, in.read(int(min(length, maxRecordBytes)))
}

// byteReader reads a snapshot one byte at a time and includes the bytes in the checksum.
type byteReader struct {
	in    *snapshotReader
	count int  // number of bytes read
	last  byte // the byte read last
}

// ReadByte implements io.ByteReader.
func (b *byteReader) ReadByte() (byte, error) {
	p := b.in.read(1)
	if b.in.err != nil {
		return 0, b.in.err
	}
	b.last = p[0]
	b.count++
	return b.last, nil
}

// end verifies the record count, digest and checksum, and checks that there is no trailing data.
func (in *snapshotReader) end(endRecord []byte, digest uint64) error {
	in.checkTotals(endRecord, digest)
	in.checkChecksum()
	in.checkEOF()
	return in.err
}

// checkTotals compares the end record with the number of rows that were read, and their digest.
func (in *snapshotReader) checkTotals(endRecord []byte, digest uint64) {
	r := canon.NewReader(endRecord)
	storedRows := r.Uint()
	storedDigest := r.Fixed(8)
	matches := r.Done() == nil && storedRows == in.rows && binary.BigEndian.Uint64(storedDigest) == digest
	if !matches {
		in.fail("record count or digest mismatch")
	}
}

func (in *snapshotReader) checkChecksum() {
	computed := in.sum.Sum64() // The checksum does not cover itself, so this must precede the read.
	stored := in.read(8)
	if in.err == nil && binary.BigEndian.Uint64(stored) != computed {
		in.fail("checksum mismatch")
	}
}

func (in *snapshotReader) checkEOF() {
	if in.err != nil {
		return
	}
	_, err := in.r.ReadByte()
	switch {
	case isFileError(err):
		in.check(err)
	case err != io.EOF: // A decompressor reports trailing data as an error, instead of returning it.
		in.fail("unexpected data after the end of the snapshot")
	}
}
