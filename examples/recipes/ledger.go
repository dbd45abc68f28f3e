package recipes

import (
	"context"
	"errors"
	"fmt"

	"github.com/kvonce/kvonce/client"
)

// Debit takes an amount from an account once for each ID, in any number of processes. If it is
// declined, Ops[0].Previous holds the balance that was too low, or is nil for a new account.
func Debit(ctx context.Context, c *client.Client, id, account string, amount int64) (client.TxnResult, error) {
	if amount <= 0 {
		return client.TxnResult{}, errors.New("the amount must be positive")
	}
	balance := "balance/" + account
	request := fmt.Appendf(nil, "%s: debit %s by %d", id, account, amount)
	txn := c.Txn().If(client.Number(balance).GreaterOrEqual(amount)).
		Then(client.OpIncrement(balance, -amount), client.OpPutNext("debits/"+account+"/", request)).
		Else(client.OpGet(balance))
	receipt, err := c.Consumer("debits").Process(ctx, client.Message{Key: id, Body: request}, txn, client.RecordFailed())
	return receipt.Txn, err
}
