package inbox

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"strconv"

	"github.com/kvonce/kvonce/client"
)

const (
	consumers = 8
	// accounts exceeds inFlight, so that concurrent messages rarely debit the same account.
	accounts = 1000
	amount   = -100
)

// message is a payment. Its content is derived entirely from its number, so the loader and the
// client generate identical messages without storing anything.
type message int64

func consumerName(i int) string { return "payments-" + strconv.Itoa(i) }

func (m message) consumer() string { return consumerName(int(m % consumers)) }

func (m message) account() int64 { return int64(m % accounts) }

func (m message) accountKey() string { return "accounts/" + strconv.FormatInt(m.account(), 10) }

// word returns the message's nth pseudorandom number, for n below 8. SplitMix64 is a bijection, so
// no two messages share a key.
func (m message) word(n uint64) uint64 {
	x := (uint64(m)*8 + n + 1) * 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// key returns 128 pseudorandom bits in the 36-byte format of a UUID.
func (m message) key() string {
	var id [16]byte
	binary.BigEndian.PutUint64(id[:], m.word(0))
	binary.BigEndian.PutUint64(id[8:], m.word(1))
	text := hex.AppendEncode(make([]byte, 0, 36), id[:4])
	for _, group := range [...][]byte{id[4:6], id[6:8], id[8:10], id[10:]} {
		text = hex.AppendEncode(append(text, '-'), group)
	}
	return string(text)
}

// fingerprint returns 32 bytes that are as incompressible as a SHA-256 hash.
func (m message) fingerprint() []byte {
	b := make([]byte, 0, 32)
	for n := range uint64(4) {
		b = binary.BigEndian.AppendUint64(b, m.word(2+n))
	}
	return b
}

func (m message) result() []byte { return binary.BigEndian.AppendUint32(nil, uint32(m.word(6))) }

// process debits the message's account exactly once.
func (m message) process(ctx context.Context, k *client.Client) (client.Receipt, error) {
	debit := k.Txn().Then(client.OpIncrement(m.accountKey(), amount))
	delivery := client.Message{Key: m.key(), Fingerprint: m.fingerprint()}
	return k.Consumer(m.consumer()).Process(ctx, delivery, debit, client.RecordResult(m.result()))
}
