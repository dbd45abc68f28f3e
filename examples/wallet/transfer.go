package main

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"time"

	"github.com/kvonce/kvonce/client"
)

// bank is the account that money enters and leaves through, so its balance may be negative.
const bank = "bank"

var (
	errDeclined = errors.New("insufficient funds")
	errIDReused = errors.New("the request ID belongs to another transfer")
	errRejected = errors.New("the transfer was rejected")
)

// transfer is what a caller requests.
type transfer struct {
	ID     string `json:"id"`
	From   string `json:"from"`
	To     string `json:"to"`
	Amount int64  `json:"amount"`
}

// entry is a transfer in the history of an account.
type entry struct {
	transfer
	Time time.Time `json:"time"`
}

const balancePrefix = "balance/"

func historyPrefix(account string) string { return "history/" + account + "/" }

// commit moves the money and writes both entries, in one transaction.
func commit(ctx context.Context, c *client.Client, t transfer) (client.Result, error) {
	value, err := json.Marshal(entry{t, time.Now().UTC()})
	if err != nil {
		return client.Result{}, err
	}
	return c.Labeled(t.ID).Txn().Then(
		client.OpIncrementWithMin(balancePrefix+t.From, -t.Amount, minimumBalance(t.From)),
		client.OpIncrement(balancePrefix+t.To, t.Amount),
		client.OpPutNext(historyPrefix(t.From), value),
		client.OpPutNext(historyPrefix(t.To), value),
		client.OpPut("last-transfer", value),
		client.OpGet("last-transfer"), // so that a retry can see which transfer has this ID
	).Commit(ctx)
}

func minimumBalance(account string) int64 {
	if account == bank {
		return math.MinInt64
	}
	return 0
}

// apply runs a transfer, unless its ID has been used. Its result is final if it is nil, errDeclined,
// errIDReused or errRejected. After any other error, the caller must retry with the same ID.
func apply(ctx context.Context, c *client.Client, t transfer) error {
	r, found, err := c.Recall(ctx, t.ID)
	if found {
		return resultOf(t, r, err)
	}
	_, commitErr := commit(ctx, c, t)
	if commitErr == nil {
		return nil
	}
	// Only a journaled rejection is final, and a concurrent request may have used the ID first.
	r, found, err = c.Recall(ctx, t.ID)
	if found {
		return resultOf(t, r, err)
	}
	return commitErr
}

// resultOf interprets the result that Recall has found for the ID of t.
func resultOf(t transfer, r client.Result, err error) error {
	switch {
	case err == nil:
		return checkSameTransfer(t, r)
	case client.OutcomeOf(err) == client.Applied: // The money has moved, but the response is gone.
		return nil
	case errors.Is(err, client.ErrBelowMin):
		return errDeclined
	case client.OutcomeOf(err) == client.NotApplied:
		return errors.Join(errRejected, err)
	}
	return err
}

// checkSameTransfer returns errIDReused unless r is the result of committing t.
func checkSameTransfer(t transfer, r client.Result) error {
	var committed entry
	readBack := r.Ops[len(r.Ops)-1].Previous
	if err := json.Unmarshal(readBack.Value, &committed); err != nil {
		return err
	}
	if committed.transfer != t {
		return errIDReused
	}
	return nil
}
