package inbox

import (
	"crypto/sha256"
	"encoding/hex"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// maxVersionBytes is the maximum length of [Call.IfVersion].
const maxVersionBytes = 64

// MessageVersion returns an opaque string that changes with every grant, change of state and stop.
// Either argument may be nil. The fencing token is never reused, and no state recurs under one
// token, so a record that has changed never gets an earlier version again.
func MessageVersion(r *Record, s *StopRecord) string {
	var b []byte
	if r != nil {
		b = append(canon.AppendUint(canon.AppendUint(r.Key.append(b), r.Fence), r.Created), byte(r.State))
	}
	if s != nil {
		b = canon.AppendUint(s.Key.append(b), s.Serial)
	}
	return versionOf(KindRecord, b)
}

// Version returns an opaque string that changes when the message is rejected again, retried,
// replaced or redriven. Further deliveries and the payload do not affect it, because they do not
// affect an operator's decision.
func (d *DeadLetter) Version() string {
	b := canon.AppendUint(canon.AppendBytes(d.Key.append(nil), d.Fingerprint), d.Serial)
	b = canon.AppendUint(b, d.First) // a restored cluster can reuse a log index
	return versionOf(KindDeadLetter, canon.AppendBytes(canon.AppendBool(b, d.Retried), d.Redrive))
}

func versionOf(kind byte, fields []byte) string {
	sum := sha256.Sum256(append(fields, kind))
	return hex.EncodeToString(sum[:8])
}

// checkVersion rejects a conditional call whose target is gone or has changed.
func (d *decider) checkVersion() *Problem {
	var version string
	if d.call.Kind.allowedFields()&hasFingerprint != 0 {
		letter, problem := d.deadLetter()
		if problem != nil {
			return problem
		}
		isRepeatedRedrive := d.call.Kind == Redrive && letter.Redrive == d.call.RedriveKey
		if isRepeatedRedrive { // It gets the payload again, although the first changed the version.
			return nil
		}
		version = letter.Version()
	} else {
		record, _ := d.inbox.record(&d.call.Key)
		stop, _ := d.inbox.Stopped(d.call.Key)
		if record == nil && stop == nil {
			return &Problem{NotFound, 0, "message_key"}
		}
		version = MessageVersion(record, stop)
	}
	if version != d.call.IfVersion {
		return &Problem{VersionChanged, 0, "if_version"}
	}
	return nil
}

// newSerial returns the serial number for a dead letter that the call creates or alters.
func (d *decider) newSerial() uint64 {
	if !d.limits.TrackLeases {
		return 0
	}
	return d.at.Index
}
