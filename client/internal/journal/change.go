package journal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"go.etcd.io/bbolt"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Retention is how long a label is kept after its command was decided, in cluster time: a clock of this machine that jumps must
// not make a command run again.
const Retention = 7 * 24 * time.Hour

// Change is one step of a client, as the file takes it.
type Change func(*bbolt.Tx) error

// Registering notes the secret of a registration that is about to be sent.
func Registering(secret []byte) Change {
	return func(tx *bbolt.Tx) error { return tx.Bucket(clientBucket).Put(secretKey, secret) }
}

// Registered notes the client that the last secret has registered.
func Registered(r *kvoncev1.Registered) Change {
	return func(tx *bbolt.Tx) error {
		b := tx.Bucket(clientBucket)
		return errors.Join(b.Put(incarnationKey, r.GetIncarnation()), putMessage(b, registeredKey, r))
	}
}

// Followed notes that another cluster took the place of the journal's. What that had decided after the last entry of the succession is lost, and
// nobody knows whether its answer still holds.
func Followed(cluster []byte, last *kvoncev1.Succession) Change {
	return func(tx *bbolt.Tx) error {
		lost, err := lostAnswers(tx.Bucket(answerBucket), last)
		if err != nil {
			return err
		}
		gone, err := proto.Marshal(&kvoncev1.Response{Code: kvoncev1.Code_WRONG_CLUSTER, Outcome: kvoncev1.Outcome_UNKNOWN,
			Message: "the cluster that ran it was replaced, and the effect may be lost"})
		for label, at := range lost {
			err = errors.Join(err, tx.Bucket(answerBucket).Put([]byte(label), append(at, gone...)))
		}
		return errors.Join(err, tx.Bucket(clientBucket).Put(incarnationKey, cluster))
	}
}

// lostAnswers returns the labels whose commands took effect after an entry, with the time of each answer.
func lostAnswers(answers *bbolt.Bucket, last *kvoncev1.Succession) (map[string][]byte, error) {
	lost := map[string][]byte{}
	return lost, answers.ForEach(func(label, value []byte) error {
		var r kvoncev1.Response
		if err := proto.Unmarshal(value[8:], &r); err != nil {
			return err
		}
		later := r.GetTerm() > last.GetLastTerm() || r.GetTerm() == last.GetLastTerm() && r.GetIndex() > last.GetLastIndex()
		if later && r.GetOutcome() == kvoncev1.Outcome_APPLIED {
			lost[string(label)] = slices.Clone(value[:8])
		}
		return nil
	})
}

// Ended notes that the client is no more and that all its requests are resolved.
func Ended() Change {
	return func(tx *bbolt.Tx) error {
		b := tx.Bucket(clientBucket)
		return errors.Join(b.Delete(secretKey), b.Delete(registeredKey), b.Delete(nextKey))
	}
}

// Outdated notes that the file is an old copy, and the code that has shown it.
func Outdated(code string) Change {
	return func(tx *bbolt.Tx) error { return tx.Bucket(clientBucket).Put(outdatedKey, []byte(code)) }
}

// Sent notes a request that is about to be sent for the first time. The label may be empty.
func Sent(label string, w *kvoncev1.Write) Change {
	return func(tx *bbolt.Tx) error {
		if err := tx.Bucket(clientBucket).Put(nextKey, bytesOf(w.GetSequence()+1)); err != nil {
			return err
		}
		kept := w
		if label != "" {
			if err := errors.Join(forget(tx, label), putMessage(tx.Bucket(commandBucket), []byte(label), w.GetCommand())); err != nil {
				return err
			}
			kept = &kvoncev1.Write{Salt: w.GetSalt()} // the command is kept once, under its label
		}
		return putMessage(tx.Bucket(requestBucket), requestKey(w.GetSequence(), label), kept)
	}
}

func requestKey(seq uint64, label string) []byte { return append(bytesOf(seq), label...) }

// bytesOf makes bytes that sort as numbers do.
func bytesOf(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

// Resolved notes that a request is resolved, at a cluster time in milliseconds. The answer is kept for the label; it is nil when
// the command has not run and never will under this sequence.
func Resolved(seq uint64, label string, answer *kvoncev1.Response, now uint64) Change {
	return func(tx *bbolt.Tx) error {
		if err := tx.Bucket(requestBucket).Delete(requestKey(seq, label)); err != nil || label == "" {
			return err
		}
		return errors.Join(keep(tx, label, answer, now), expire(tx, now))
	}
}

// keep stores the answer of a label.
func keep(tx *bbolt.Tx, label string, answer *kvoncev1.Response, now uint64) error {
	at := bytesOf(now)
	value := at
	if answer != nil {
		var err error
		if value, err = (proto.MarshalOptions{}).MarshalAppend(slices.Clone(at), answer); err != nil {
			return err
		}
	}
	return errors.Join(tx.Bucket(answerBucket).Put([]byte(label), value), tx.Bucket(ageBucket).Put(append(at, label...), nil))
}

// expire forgets labels that are older than Retention: two for each that is added, so that they get fewer and no write
// takes long.
func expire(tx *bbolt.Tx, now uint64) error {
	for range 2 {
		oldest, _ := tx.Bucket(ageBucket).Cursor().First()
		if oldest == nil || now < number(oldest)+uint64(Retention.Milliseconds()) {
			return nil
		}
		if err := expireAge(tx, slices.Clone(oldest)); err != nil {
			return err
		}
	}
	return nil
}

// expireAge removes an age, and its label unless that was decided again since.
func expireAge(tx *bbolt.Tx, age []byte) error {
	label := age[8:]
	if bytes.HasPrefix(tx.Bucket(answerBucket).Get(label), age[:8]) {
		return forget(tx, string(label))
	}
	return tx.Bucket(ageBucket).Delete(age)
}

// Forget removes a label, so that it may be used for another command. Its request must be resolved.
func Forget(label string) Change {
	return func(tx *bbolt.Tx) error { return forget(tx, label) }
}

func forget(tx *bbolt.Tx, label string) error {
	key := []byte(label)
	if old := tx.Bucket(answerBucket).Get(key); old != nil {
		if err := tx.Bucket(ageBucket).Delete(append(slices.Clone(old[:8]), key...)); err != nil {
			return err
		}
	}
	return errors.Join(tx.Bucket(answerBucket).Delete(key), tx.Bucket(commandBucket).Delete(key))
}

func putMessage(b *bbolt.Bucket, key []byte, m proto.Message) error {
	value, err := proto.Marshal(m)
	if err != nil {
		return err
	}
	return b.Put(key, value)
}
