package archive

import (
	"crypto/sha256"
	"encoding/binary"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// A database has five kinds of keys:
//
//	marker    d | consumer                                       ->  see markers
//	index     k | consumer | hash | state | since (varint)       ->  empty
//	metadata  m                                                  ->  see metadata
//	hidden    n                                                  ->  see metadata
//	row       r | consumer | state | since (8 bytes) | message   ->  the record without its key
//
// A consumer is its scope, the length of its name in 2 bytes, and the name. Rows are in queue
// order, so new ones are appended and expired ones deleted without rewriting the others. The index
// finds a row by the hash of its message key.
const (
	markerTag   = 'd'
	indexTag    = 'k'
	metadataTag = 'm'
	hiddenTag   = 'n'
	rowTag      = 'r'

	consumerHeaderBytes = 4 // the tag, the scope and the length of the name
	hashBytes           = 8
	sinceBytes          = 8
)

// comparer defines the Bloom filter prefix of an index key as everything up to and including the
// hash.
var comparer = func() *pebble.Comparer {
	c := *pebble.DefaultComparer
	c.Name = "kvonce.archive.1"
	c.Split = func(key []byte) int {
		if len(key) < consumerHeaderBytes || key[0] != indexTag {
			return len(key)
		}
		return min(len(key), consumerBytes(key)+hashBytes)
	}
	return &c
}()

// consumerBytes returns the combined length of the tag and consumer parts of a key.
func consumerBytes(key []byte) int {
	return consumerHeaderBytes + int(binary.BigEndian.Uint16(key[2:]))
}

func consumerOf(key []byte) inbox.ConsumerKey {
	return inbox.ConsumerKey{Scope: inbox.Scope(key[1]), Name: string(key[consumerHeaderBytes:consumerBytes(key)])}
}

func appendConsumer(b []byte, tag byte, c inbox.ConsumerKey) []byte {
	b = binary.BigEndian.AppendUint16(append(b, tag, byte(c.Scope)), uint16(len(c.Name)))
	return append(b, c.Name...)
}

type messageHash [hashBytes]byte

// hashOf returns the index hash of a message key. It uses SHA-256 because callers choose the keys
// and could force collisions with a weak hash.
func hashOf[T string | []byte](message T) messageHash {
	sum := sha256.Sum256(append(make([]byte, 0, 128), message...)) // Most keys fit on the stack.
	return messageHash(sum[:hashBytes])
}

func appendIndexPrefix(b []byte, c inbox.ConsumerKey, hash messageHash) []byte {
	return append(appendConsumer(b, indexTag, c), hash[:]...)
}

func appendIndexKey(b []byte, q inbox.Queue, hash messageHash, since uint64) []byte {
	return binary.AppendUvarint(append(appendIndexPrefix(b, q.ConsumerKey, hash), byte(q.State)), since)
}

func parseIndexKey(key []byte) (state inbox.State, since uint64, err error) {
	return parseIndexSuffix(key[comparer.Split(key):])
}

// parseIndexSuffix parses the part of an index key after the hash.
func parseIndexSuffix(suffix []byte) (state inbox.State, since uint64, err error) {
	if len(suffix) > 1 {
		if since, n := binary.Uvarint(suffix[1:]); n == len(suffix)-1 {
			return inbox.State(suffix[0]), since, nil
		}
	}
	return 0, 0, corrupt("an index entry is malformed")
}

func appendRowKey(b []byte, q inbox.Queue, p inbox.Place) []byte {
	b = append(appendConsumer(b, rowTag, q.ConsumerKey), byte(q.State))
	return append(binary.BigEndian.AppendUint64(b, p.Since), p.Message...)
}

// rowsAt returns the lowest possible row key for the given queue and cluster time.
func rowsAt(q inbox.Queue, since uint64) []byte {
	return appendRowKey(nil, q, inbox.Place{Since: since})
}

// rowKey is the key of a row. Its methods assume that the key is valid.
type rowKey []byte

func parseRowKey(key []byte) (rowKey, error) {
	if len(key) < consumerHeaderBytes || len(key) <= consumerBytes(key)+1+sinceBytes {
		return nil, corrupt("the key of a row is malformed")
	}
	return key, nil
}

func (k rowKey) queue() inbox.Queue {
	return inbox.Queue{ConsumerKey: consumerOf(k), State: k.state()}
}

func (k rowKey) state() inbox.State { return inbox.State(k[consumerBytes(k)]) }

// appendIndexKey appends the key of the row's index entry.
func (k rowKey) appendIndexKey(b []byte) []byte {
	hash := hashOf(k.message())
	b = append(append(append(b, indexTag), k[1:consumerBytes(k)]...), hash[:]...)
	return binary.AppendUvarint(append(b, byte(k.state())), k.since())
}

func (k rowKey) since() uint64 { return binary.BigEndian.Uint64(k[consumerBytes(k)+1:]) }

func (k rowKey) message() []byte { return k[consumerBytes(k)+1+sinceBytes:] }

// decode returns the record in a row of queue q.
func (k rowKey) decode(q inbox.Queue, value []byte) (*inbox.Record, error) {
	r, err := inbox.DecodeArchived(inbox.Key{ConsumerKey: q.ConsumerKey, Message: string(k.message())}, value)
	if err != nil {
		return nil, corrupt("%v", err)
	}
	if r.State != q.State || r.Since != k.since() {
		return nil, corrupt("message %q of consumer %q does not match its row", r.Message, r.Name)
	}
	return r, nil
}

func within(tag byte) *pebble.IterOptions {
	return &pebble.IterOptions{LowerBound: []byte{tag}, UpperBound: []byte{tag + 1}}
}
