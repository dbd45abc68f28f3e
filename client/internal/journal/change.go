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

// Retention is how long a label is kept after its command's outcome is known. It is measured in
// cluster time, so that a jump in the local clock cannot make a command run again.
const Retention = 7 * 24 * time.Hour

// Change is one update to the journal. It is applied within a BoltDB transaction.
type Change func(*bbolt.Tx) error

// Registering records the secret of a registration request that is about to be sent.
func Registering(secret []byte) Change {
	return func(tx *bbolt.Tx) error { return tx.Bucket(clientBucket).Put(secretKey, secret) }
}

// Registered records the result of the registration that used the most recent secret.
func Registered(r *kvoncev1.Registered) Change {
	return func(tx *bbolt.Tx) error {
		b := tx.Bucket(clientBucket)
		return errors.Join(b.Put(clusterIDKey, r.GetIncarnation()), putMessage(b, registeredKey, r))
	}
}

// Followed records that the journal's cluster was replaced by a new one, for example by a restore.
// The Succession argument identifies the last log entry that the new cluster inherited. Commands
// that the old cluster applied after that entry may be lost, so their stored outcome becomes
// unknown.
func Followed(cluster []byte, last *kvoncev1.Succession) Change {
	return func(tx *bbolt.Tx) error {
		lost, err := lostResponses(tx.Bucket(responseBucket), last)
		if err != nil {
			return err
		}
		unknown, err := proto.Marshal(&kvoncev1.Response{Code: kvoncev1.Code_WRONG_CLUSTER, Outcome: kvoncev1.Outcome_UNKNOWN,
			Message: "the cluster that ran it was replaced, and the effect may be lost"})
		for label, at := range lost {
			err = errors.Join(err, tx.Bucket(responseBucket).Put([]byte(label), append(at, unknown...)))
		}
		return errors.Join(err, tx.Bucket(clientBucket).Put(clusterIDKey, cluster))
	}
}

// lostResponses returns the labels whose commands were applied after the last entry that the new
// cluster inherited. It maps each label to the timestamp of its response.
func lostResponses(responses *bbolt.Bucket, last *kvoncev1.Succession) (map[string][]byte, error) {
	lost := map[string][]byte{}
	return lost, responses.ForEach(func(label, value []byte) error {
		var r kvoncev1.Response
		if err := proto.Unmarshal(value[8:], &r); err != nil {
			return err
		}
		later := r.GetTerm() > last.GetLastTerm() || (r.GetTerm() == last.GetLastTerm() && r.GetIndex() > last.GetLastIndex())
		if later && r.GetOutcome() == kvoncev1.Outcome_APPLIED {
			lost[string(label)] = slices.Clone(value[:8])
		}
		return nil
	})
}

// Ended records that the client's registration has ended and all its requests are resolved.
func Ended() Change {
	return func(tx *bbolt.Tx) error {
		b := tx.Bucket(clientBucket)
		return errors.Join(b.Delete(secretKey), b.Delete(registeredKey), b.Delete(nextKey))
	}
}

// Outdated records that the journal is a stale copy. The code argument is the error code that
// revealed the problem.
func Outdated(code string) Change {
	return func(tx *bbolt.Tx) error { return tx.Bucket(clientBucket).Put(outdatedKey, []byte(code)) }
}

// Sent records a request that is about to be sent for the first time. The label may be empty.
func Sent(label string, w *kvoncev1.Write) Change {
	return func(tx *bbolt.Tx) error {
		if err := tx.Bucket(clientBucket).Put(nextKey, encodeUint64(w.GetSequence()+1)); err != nil {
			return err
		}
		stored := w
		if label != "" {
			if err := errors.Join(forget(tx, label), putMessage(tx.Bucket(commandBucket), []byte(label), w.GetCommand())); err != nil {
				return err
			}
			stored = &kvoncev1.Write{Salt: w.GetSalt()} // the command is stored only under its label
		}
		return putMessage(tx.Bucket(requestBucket), requestKey(w.GetSequence(), label), stored)
	}
}

func requestKey(seq uint64, label string) []byte { return append(encodeUint64(seq), label...) }

// encodeUint64 encodes n in big-endian order, so that keys sort numerically.
func encodeUint64(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

// Resolved records that a request was resolved, and stores the response under the label. The now
// argument is the cluster time in milliseconds. The response is nil if the command was not applied
// and can never be applied with this sequence number.
func Resolved(seq uint64, label string, response *kvoncev1.Response, now uint64) Change {
	return func(tx *bbolt.Tx) error {
		if err := tx.Bucket(requestBucket).Delete(requestKey(seq, label)); err != nil || label == "" {
			return err
		}
		return errors.Join(storeResponse(tx, label, response, now), expire(tx, now))
	}
}

// storeResponse stores the response for a label and adds the label to the age index.
func storeResponse(tx *bbolt.Tx, label string, response *kvoncev1.Response, now uint64) error {
	at := encodeUint64(now)
	value := at
	if response != nil {
		var err error
		if value, err = (proto.MarshalOptions{}).MarshalAppend(slices.Clone(at), response); err != nil {
			return err
		}
	}
	return errors.Join(tx.Bucket(responseBucket).Put([]byte(label), value), tx.Bucket(ageBucket).Put(append(at, label...), nil))
}

// expire deletes up to two labels that are older than Retention. Deleting two for each label added
// shrinks any backlog while keeping every write short.
func expire(tx *bbolt.Tx, now uint64) error {
	for range 2 {
		oldest, _ := tx.Bucket(ageBucket).Cursor().First()
		if oldest == nil || now < decodeUint64(oldest)+uint64(Retention.Milliseconds()) {
			return nil
		}
		if err := expireAge(tx, slices.Clone(oldest)); err != nil {
			return err
		}
	}
	return nil
}

// expireAge deletes an entry of the age index. It also deletes the entry's label, unless the label
// was resolved again after the entry was added.
func expireAge(tx *bbolt.Tx, age []byte) error {
	label := age[8:]
	if bytes.HasPrefix(tx.Bucket(responseBucket).Get(label), age[:8]) {
		return forget(tx, string(label))
	}
	return tx.Bucket(ageBucket).Delete(age)
}

// Forget deletes a label so that it can be reused for another command. The label's request must
// already be resolved.
func Forget(label string) Change {
	return func(tx *bbolt.Tx) error { return forget(tx, label) }
}

func forget(tx *bbolt.Tx, label string) error {
	key := []byte(label)
	if old := tx.Bucket(responseBucket).Get(key); old != nil {
		if err := tx.Bucket(ageBucket).Delete(append(slices.Clone(old[:8]), key...)); err != nil {
			return err
		}
	}
	return errors.Join(tx.Bucket(responseBucket).Delete(key), tx.Bucket(commandBucket).Delete(key))
}

func putMessage(b *bbolt.Bucket, key []byte, m proto.Message) error {
	value, err := proto.Marshal(m)
	if err != nil {
		return err
	}
	return b.Put(key, value)
}
