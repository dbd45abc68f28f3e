package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"slices"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var inboxRetryCommand = &command{
	name: "inbox retry", args: "CONSUMER [KEY]", minArgs: 1, maxArgs: 2,
	summary: "Readmit rejected messages under their original keys.",
	details: "This does not deliver them: replay them from the broker's dead-letter queue afterwards.\n" +
		"With a KEY, exits with 3 if there is no dead letter, and with 4 if it cannot be retried.\n" + bulkDetails,
	examples: "kvclient inbox retry debits --all\n" +
		"kvclient inbox retry debits --error 'connection refused' --since 2h --dry-run\n" +
		"kvclient inbox retry debits order-9527\nkvclient inbox retry debits order-9527 --corrected\n",
	prepare: func(fs *pflag.FlagSet) runner {
		var r retryFlags
		r.define(fs)
		return r.run
	},
}

type retryFlags struct {
	bulk       bulkFlags
	letter     letterFlag
	correction correctionFlags
}

func (r *retryFlags) define(fs *pflag.FlagSet) {
	r.bulk.defineForLetters(fs)
	r.letter.defineForVerdict(fs)
	r.letter.prefer = append(r.letter.prefer,
		func(d *client.DeadLetter) bool { return d.Reason == "rejected" || d.NeverSent },
		func(d *client.DeadLetter) bool { return len(d.ReplacedBy) == 0 })
	r.correction.define(fs)
}

func (r *retryFlags) run(ctx context.Context, a *app, args []string) error {
	s, err := r.bulk.selection(a, args)
	if err != nil {
		return err
	}
	if !s.many {
		return r.retryOne(ctx, a, args)
	}
	apply := func(ctx context.Context, x client.Inbox, o client.BulkOptions) (client.BulkSummary, error) {
		if s.keys != nil {
			return x.RetryKeys(ctx, args[0], s.keys, o)
		}
		return x.RetryAll(ctx, args[0], s.filter, o)
	}
	return r.bulk.run(ctx, a, args[0], "retried", s, apply)
}

func (r *retryFlags) retryOne(ctx context.Context, a *app, args []string) error {
	if err := r.correction.load(a); err != nil {
		return err
	}
	return r.letter.withLetter(ctx, a, args, nil, func(ctx context.Context, x client.Inbox, d client.DeadLetter) error {
		var m client.Meta
		corrected, err := r.correction.fingerprintFor(&d, r.letter.siblings)
		switch {
		case err != nil:
		case corrected != nil:
			m, err = x.RetryCorrected(ctx, d, corrected)
		default:
			m, err = x.Retry(ctx, d)
		}
		if err != nil {
			return err
		}
		a.hint("the key is readmitted; now replay the message from the broker's dead-letter queue")
		return a.printResult("OK\n", fields{}, m)
	})
}

// correctionFlags name the corrected body that a retry admits in place of the rejected one. The
// replacement is permanent, so they reject a body that is unlikely to be the one that will arrive.
type correctionFlags struct {
	fs                *pflag.FlagSet
	conflict          bool
	file, hex         string
	body, fingerprint []byte
}

func (c *correctionFlags) define(fs *pflag.FlagSet) {
	c.fs = fs
	fs.BoolVar(&c.conflict, "corrected", false,
		"admit a corrected body that was already sent under this key, and was dead-lettered as a key_conflict")
	fs.StringVar(&c.file, "corrected-body", "", "admit the corrected body in this `file`, byte for byte, or - for standard input; "+
		"only if the workers set no fingerprint of their own")
	fs.StringVar(&c.hex, "corrected-fingerprint", "", "admit the corrected body with this fingerprint in `hex`")
}

func (c *correctionFlags) load(a *app) (err error) {
	if err := requireValues(c.fs, "corrected-body", "corrected-fingerprint"); err != nil {
		return err
	}
	switch {
	case countTrue(c.conflict, c.file != "", c.hex != "") > 1:
		return usagef("specify only one of --corrected, --corrected-body and --corrected-fingerprint")
	case c.hex != "":
		if c.fingerprint, err = hex.DecodeString(c.hex); err != nil {
			return usagef("--corrected-fingerprint is %q, must be hexadecimal", c.hex)
		}
	case c.file != "":
		if c.body, err = a.readInput("corrected-body", c.file); err == nil && len(c.body) == 0 {
			return usagef("--corrected-body %s is empty", c.file)
		}
		c.fingerprint = bodyFingerprint(c.body)
	}
	return err
}

// bodyFingerprint returns the fingerprint of a message whose worker sets none.
func bodyFingerprint(body []byte) []byte {
	sum := sha256.Sum256(body)
	return sum[:]
}

// fingerprintFor returns the fingerprint to admit in place of d, or nil if there is no correction.
// The letters are all dead letters of d's key.
func (c *correctionFlags) fingerprintFor(d *client.DeadLetter, letters []client.DeadLetter) ([]byte, error) {
	conflicts := slices.DeleteFunc(slices.Clone(letters), func(d client.DeadLetter) bool {
		return d.Reason != "key_conflict" || d.RedrivenAs != ""
	})
	switch {
	case d.Reason == "key_conflict" && (c.conflict || c.fingerprint != nil):
		return nil, failure("retry", client.Code(kvoncev1.Code_NOT_RESOLVABLE.String()), client.NotApplied,
			"only a rejected message can be corrected, but this dead letter is a key_conflict: another body has completed "+
				"or still holds the key ('kvclient inbox get' shows which); to process this body too, use 'kvclient inbox redrive'")
	case c.file != "":
		return c.fingerprint, c.checkBody(d, conflicts)
	case !c.conflict:
		return c.fingerprint, nil
	case len(d.ReplacedBy) > 0: // the command is being repeated
		return d.ReplacedBy, nil
	case len(conflicts) == 0:
		return nil, failure("retry", client.CodeNotFound, client.NotApplied,
			"the key has no key_conflict dead letter; send the corrected body first, or use --corrected-body")
	case len(conflicts) > 1:
		return nil, usagef("the key has several conflicting bodies; select one with --corrected-fingerprint: %s",
			fingerprints(conflicts))
	}
	return conflicts[0].Fingerprint, nil
}

// checkBody compares the body in the file with what the dead letters show about the real messages.
func (c *correctionFlags) checkBody(d *client.DeadLetter, conflicts []client.DeadLetter) error {
	if slices.ContainsFunc(conflicts, func(d client.DeadLetter) bool { return bytes.Equal(d.Fingerprint, c.fingerprint) }) {
		return nil
	}
	complete := d.PayloadBytes > 0 && d.PayloadBytes == uint64(len(d.Payload))
	newline := []byte("\n")
	var problem string
	switch {
	case len(d.Fingerprint) != sha256.Size || (complete && !bytes.Equal(d.Fingerprint, bodyFingerprint(d.Payload))):
		return usagef("--corrected-body cannot be used, because this consumer's fingerprints are not the SHA-256 of the body; " +
			"send the corrected body and use --corrected")
	case len(conflicts) > 0:
		problem = "differs from every corrected body that has arrived"
	case complete && bytes.HasSuffix(c.body, newline) && !bytes.HasSuffix(d.Payload, newline):
		problem = "ends with a newline, unlike the rejected body"
	default:
		return nil
	}
	return usagef("--corrected-body %s %s; if that is intended, use --corrected-fingerprint %x", c.file, problem, c.fingerprint)
}

var inboxDiscardCommand = &command{
	name: "inbox discard", args: "CONSUMER [KEY]", minArgs: 1, maxArgs: 2,
	summary: "Delete dead letters, which can then no longer be retried.",
	details: "With a KEY, exits with 3 if not found. Otherwise skips retried messages that have not finished.\n" + bulkDetails,
	examples: "kvclient inbox discard debits order-9527\nkvclient inbox discard debits --keys-from keys.txt\n" +
		"kvclient inbox discard debits --reason key_conflict --until 30d --yes\n",
	prepare: func(fs *pflag.FlagSet) runner {
		var d discardFlags
		d.bulk.defineForLetters(fs)
		d.letter.defineForVerdict(fs)
		fs.BoolVar(&d.yes, "yes", false, "confirm a discard with --all or filters")
		return d.run
	},
}

type discardFlags struct {
	bulk   bulkFlags
	letter letterFlag
	yes    bool
}

func (f *discardFlags) run(ctx context.Context, a *app, args []string) error {
	s, err := f.bulk.selection(a, args)
	if err := cmp.Or(err, f.check(s)); err != nil {
		return err
	}
	if !s.many {
		return f.letter.withLetter(ctx, a, args, nil, func(ctx context.Context, x client.Inbox, d client.DeadLetter) error {
			m, err := x.Discard(ctx, d)
			if err != nil {
				return err
			}
			return a.printResult("OK\n", fields{}, m)
		})
	}
	apply := func(ctx context.Context, x client.Inbox, o client.BulkOptions) (client.BulkSummary, error) {
		if s.keys != nil {
			return x.DiscardKeys(ctx, args[0], s.keys, o)
		}
		return x.DiscardAll(ctx, args[0], s.filter, o)
	}
	return f.bulk.run(ctx, a, args[0], "discarded", s, apply)
}

// check guards against discarding more than was meant. If --all could accompany filters, a script
// whose filters come from an unset variable would discard everything.
func (f *discardFlags) check(s selection) error {
	switch {
	case f.bulk.all && s.filter != client.InboxFilter{}:
		return usagef("--all cannot be combined with filters; omit it")
	case s.many && s.keys == nil && !f.yes && !f.bulk.dryRun:
		return usagef("a discard cannot be undone; check the selection with --dry-run, then add --yes")
	}
	return nil
}
