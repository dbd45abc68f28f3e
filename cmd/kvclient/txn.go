package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/wire/jsonsyntax"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var txnCommand = &command{
	name: "txn", summary: "Run an atomic transaction, read as JSON from standard input.",
	details: `Prints the key and value of each get, and the new key of each put_next.
Exits with 4 if a comparison fails, even if the else branch was applied.`,
	examples: `echo '{"compare":[{"key":"a","exists":false}],"then":[{"put":{"key":"a","value":"1"}}],"else":[{"get":{"key":"a"}}]}' | kvclient txn
echo '{"then":[{"put_next":{"prefix":"history/a/","value":"created"}}]}' | kvclient txn
`,
	writes:  true,
	prepare: noFlags(func(ctx context.Context, a *app, _ []string) error { return a.txn(ctx) }),
}

func (a *app) txn(ctx context.Context) error {
	in, err := a.readTxn("")
	if err != nil {
		return err
	}
	if in == nil {
		return usagef("standard input is empty; expected the transaction as JSON")
	}
	return a.write(ctx, func(ctx context.Context, c client.Commands) error {
		r, err := c.Txn().Merge(in).Commit(ctx)
		if err != nil {
			return err
		}
		return a.txnResult(r)
	})
}

// compareFailedError returns the error for a transaction whose comparison failed. Its outcome is
// Applied if the else branch had operations.
func compareFailedError(r client.TxnResult) error {
	err := &client.Error{Op: "txn", Code: client.CodeCompareFailed, Outcome: client.NotApplied, Message: "a comparison failed", Meta: r.Meta}
	if len(r.Ops) > 0 {
		err.Outcome, err.Message = client.Applied, "a comparison failed, so the else branch was applied"
	}
	return err
}

// readTxn reads a transaction from standard input. It returns nil if the input is blank. If the
// input is invalid, the advice argument is appended to the error message.
func (a *app) readTxn(advice string) (*kvoncev1.Txn, error) {
	text, err := a.readStdin("the transaction as JSON")
	if err != nil || jsonsyntax.IsBlank(text) {
		return nil, err
	}
	in, err := kvjson.ParseTxn(text)
	if err != nil {
		return nil, usagef("standard input is not a valid transaction: %w%s", err, advice)
	}
	if slices.ContainsFunc(slices.Concat(in.GetThenOps(), in.GetElseOps()), endsWithClient) {
		return nil, usagef("an ephemeral key or a lock would end with this command; " +
			"use 'kvclient put --ephemeral' or 'kvclient lock'")
	}
	return in, nil
}

func endsWithClient(o *kvoncev1.Op) bool { return o.GetPutEphemeral() != nil || o.GetJoinLock() != nil }

func (a *app) txnResult(r client.TxnResult) error {
	plain := "succeeded\n"
	if !r.Succeeded {
		plain = "compare failed\n"
	}
	for _, o := range r.Ops {
		if o.Previous != nil {
			plain += fmt.Sprintf("%s\t%s\n", quoted(o.Previous.Key), quoted(string(o.Previous.Value)))
		}
		if o.Key != "" {
			plain += quoted(o.Key) + "\n"
		}
	}
	if err := a.printResult(plain, fields{"succeeded": r.Succeeded, "ops": opResults(r.Ops)}, r.Meta); err != nil {
		return err
	}
	if !r.Succeeded {
		return compareFailedError(r)
	}
	return nil
}

// opResults returns the JSON objects for the results of a transaction's operations.
func opResults(results []client.OpResult) []kvjson.Object {
	objects := []kvjson.Object{}
	for _, o := range results {
		wire := &kvoncev1.OpResult{Deleted: o.Deleted, Number: o.Number, Length: o.Length, Key: []byte(o.Key)}
		if o.Previous != nil {
			wire.Previous = wireKeyValue(*o.Previous)
		}
		objects = append(objects, kvjson.OpResult(wire))
	}
	return objects
}
