package check

import (
	"maps"
	"slices"
)

// matching selects as many transfers as possible such that no two share an account. Each candidate
// explains the balances of its two accounts. An account is either a payer or a payee, so this is a
// maximum matching in a bipartite graph. Augmenting paths find it in polynomial time, whereas
// trying all subsets would take exponential time.
type matching struct {
	byPayer map[string][]*transfer // all candidates
	byPayee map[string]*transfer   // the transfers selected so far
}

func (p *matching) choose() (chosen []*transfer) {
	for _, payer := range slices.Sorted(maps.Keys(p.byPayer)) {
		p.augment(payer, map[string]bool{})
	}
	for _, payee := range slices.Sorted(maps.Keys(p.byPayee)) {
		chosen = append(chosen, p.byPayee[payee])
	}
	return chosen
}

// augment tries to select a transfer from the given payer, and reports whether it succeeded. If the
// transfer's payee is already matched, that payee's current payer must be rematched to a payee that
// has not been tried.
func (p *matching) augment(payer string, tried map[string]bool) bool {
	for _, t := range p.byPayer[payer] {
		if tried[t.to] {
			continue
		}
		tried[t.to] = true
		if other := p.byPayee[t.to]; other == nil || p.augment(other.from, tried) {
			p.byPayee[t.to] = t
			return true
		}
	}
	return false
}
