package journal

import (
	"slices"

	"go.etcd.io/bbolt"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// State is the client state that the previous process left in the journal.
type State struct {
	// ClusterID identifies the cluster that the journal belongs to. It is nil before the first
	// registration.
	ClusterID []byte
	// Secret is the secret of the registered client, or of a registration request that got no
	// response. It is nil if neither exists.
	Secret []byte
	// Registered is the client's registration, or nil if the client is not registered.
	Registered *kvoncev1.Registered
	// Next is the highest sequence number used, plus 1.
	Next uint64
	// Outdated is the error code that revealed that the journal is a stale copy. It is empty if no
	// such error has occurred.
	Outdated string
	// Requests are the unresolved requests, ordered by sequence number.
	Requests []Request
}

// Request is an unresolved request.
type Request struct {
	// Label is empty for an unlabeled request.
	Label string
	Write *kvoncev1.Write
}

// Entry is the command and response stored under a label.
type Entry struct {
	// Command is the labeled command, or nil if the label is unknown.
	Command *kvoncev1.Command
	// Response is the command's response. It is nil if the command is unresolved, or if the command
	// never ran and never will.
	Response *kvoncev1.Response
}

// Load returns the client state stored in the journal.
func (j *Journal) Load() (*State, error) {
	s := &State{}
	return s, j.db.View(func(tx *bbolt.Tx) error {
		b := tx.Bucket(clientBucket)
		s.ClusterID, s.Secret = slices.Clone(b.Get(clusterIDKey)), slices.Clone(b.Get(secretKey))
		s.Next, s.Outdated = max(decodeUint64(b.Get(nextKey)), 1), string(b.Get(outdatedKey))
		if r := b.Get(registeredKey); r != nil {
			s.Registered = &kvoncev1.Registered{}
			if err := proto.Unmarshal(r, s.Registered); err != nil {
				return corruptf("decode client registration: %w", err)
			}
		}
		return tx.Bucket(requestBucket).ForEach(func(key, value []byte) error {
			r, err := decodeRequest(tx, key, value)
			s.Requests = append(s.Requests, r)
			return err
		})
	})
}

// decodeRequest decodes an unresolved request. The command of a labeled request is stored
// separately, under its label.
func decodeRequest(tx *bbolt.Tx, key, value []byte) (Request, error) {
	r := Request{Label: string(key[8:]), Write: &kvoncev1.Write{}}
	if err := proto.Unmarshal(value, r.Write); err != nil {
		return r, corruptf("decode request: %w", err)
	}
	r.Write.Sequence = decodeUint64(key)
	if r.Label == "" {
		return r, nil
	}
	e, err := find(tx, r.Label)
	r.Write.Command = e.Command
	return r, err
}

// Find returns the entry for a label.
func (j *Journal) Find(label string) (e Entry, err error) {
	err = j.db.View(func(tx *bbolt.Tx) error {
		e, err = find(tx, label)
		return err
	})
	return e, err
}

// FindLatest is like Find, but includes the pending changes, which take returns as for Write. The
// label must have no unresolved request.
//
// A command is on disk before it is sent, so pending changes cannot show that a label without a
// command has run. Such a label is returned without waiting for any write.
func (j *Journal) FindLatest(label string, take func() []Change) (Entry, error) {
	e, err := j.Find(label)
	if err != nil || e.Command == nil {
		return e, err
	}
	if err := j.Write(take); err != nil {
		return Entry{}, err
	}
	return j.Find(label)
}

func find(tx *bbolt.Tx, label string) (e Entry, err error) {
	if b := tx.Bucket(commandBucket).Get([]byte(label)); b != nil {
		e.Command = &kvoncev1.Command{}
		if err := proto.Unmarshal(b, e.Command); err != nil {
			return e, corruptf("decode command for label %q: %w", label, err)
		}
	}
	switch b := tx.Bucket(responseBucket).Get([]byte(label)); {
	case len(b) > 8:
		if e.Command == nil {
			return e, corruptf("label %q has lost its command", label)
		}
		e.Response = &kvoncev1.Response{}
		if err := proto.Unmarshal(b[8:], e.Response); err != nil {
			return e, corruptf("decode response for label %q: %w", label, err)
		}
	case e.Command != nil && decodeUint64(b) == orphanTime:
		e.Response = &kvoncev1.Response{Code: kvoncev1.Code_UNKNOWN_CLIENT, Outcome: kvoncev1.Outcome_UNKNOWN,
			Message: "the client that sent the write ended before it learned the outcome"}
	}
	return e, nil
}
