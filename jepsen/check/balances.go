package check

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/kvonce/kvonce/jepsen/history"
)

// balances maps account names to amounts.
type balances map[string]int64

// parseBalances parses a string of the form "a=10,b=90".
func parseBalances(text string) (balances, error) {
	all := balances{}
	for _, account := range split(text) {
		name, balance, ok := strings.Cut(account, "=")
		n, err := strconv.ParseInt(balance, 10, 64)
		if !ok || err != nil {
			return nil, fmt.Errorf("invalid balance %q", account)
		}
		all[name] = n
	}
	return all, nil
}

func (b balances) sum() (total int64) {
	for _, n := range b {
		total += n
	}
	return total
}

// minus subtracts the other balances from b, account by account. It omits accounts whose balances
// are equal.
func (b balances) minus(other balances) balances {
	diff := balances{}
	for name := range b {
		diff[name] = b[name] - other[name]
	}
	for name := range other {
		diff[name] = b[name] - other[name]
	}
	maps.DeleteFunc(diff, func(_ string, n int64) bool { return n == 0 })
	return diff
}

func (b balances) String() string {
	var all []string
	for _, name := range slices.Sorted(maps.Keys(b)) {
		all = append(all, fmt.Sprintf("%s=%d", name, b[name]))
	}
	return strings.Join(all, ",")
}

// transfer is a parsed Transfer operation.
type transfer struct {
	op       *history.Operation
	from, to string
	amount   int64
	since    uint64 // revision of the read that the transfer is conditional on
}

// newTransfer parses op's expected revision and op's argument, which has the form "from>to:amount".
func newTransfer(op *history.Operation) (*transfer, error) {
	accounts, amount, _ := strings.Cut(op.Argument, ":")
	from, to, _ := strings.Cut(accounts, ">")
	n, err := strconv.ParseInt(amount, 10, 64)
	if err != nil || n < 1 || from == to {
		return nil, fmt.Errorf("invalid transfer %q", op.Argument)
	}
	since, err := strconv.ParseUint(op.Expect, 10, 64)
	if err != nil {
		return nil, fmt.Errorf("invalid revision %q", op.Expect)
	}
	return &transfer{op: op, from: from, to: to, amount: n, since: since}, nil
}

// explains reports whether applying t the given number of times would produce the difference in the
// balances of t's two accounts.
func (t *transfer) explains(difference balances, times int64) bool {
	return difference[t.from] == -times*t.amount && difference[t.to] == times*t.amount
}

// explainsAll is like the explains method, but also requires that no other account differs.
func (t *transfer) explainsAll(difference balances, times int64) bool {
	return len(difference) == 2 && t.explains(difference, times)
}
