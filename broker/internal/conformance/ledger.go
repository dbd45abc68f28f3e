package conformance

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

// messageID identifies a message by key and content, so a corrupt copy counts as a different
// message.
func messageID(key string, body []byte) string {
	return fmt.Sprintf("%.40s#%.8x", key, sha256.Sum256(body))
}

func (m Message) key() string { return m.Headers[KeyHeader] }
func (m Message) id() string  { return messageID(m.key(), m.Body) }

func ids(messages []Message) (list []string) {
	for _, m := range messages {
		list = append(list, m.id())
	}
	return list
}

// violation is a way in which a ledger can fail to balance.
type violation string

const (
	lost              violation = "neither applied nor dead-lettered"
	appliedTwice      violation = "applied more than once"
	wronglyApplied    violation = "applied unexpectedly"
	outOfOrder        violation = "applied out of order"
	wrongEffects      violation = "wrong number of side effects"
	wronglyDead       violation = "dead-lettered unexpectedly"
	alteredDeadLetter violation = "dead letter is not intact or not labelled"
	leftUncertain     violation = "uncertain"
)

// findings lists the affected messages for each violation.
type findings map[violation][]string

func (f findings) add(v violation, id string) { f[v] = append(f[v], id) }

// ledger compares the published messages with those that were applied or dead-lettered.
type ledger struct {
	consumer          string
	ordered, external bool

	healthy []Message // must be applied; in publication order, without duplicates
	poison  []Message // must be dead-lettered

	applied     []string       // message IDs in commit order
	effects     map[string]int // side effects by message ID
	deadLetters []Message
	uncertain   []string
}

// audit returns no findings if the ledger balances.
func (l *ledger) audit() findings {
	found := findings{}
	accounted := slices.Concat(l.applied, ids(l.deadLetters))
	for _, id := range ids(slices.Concat(l.healthy, l.poison)) {
		if !slices.Contains(accounted, id) {
			found.add(lost, id)
		}
	}
	for _, key := range l.uncertain {
		found.add(leftUncertain, key)
	}
	l.auditApplied(found)
	l.auditDeadLetters(found)
	return found
}

func (l *ledger) auditApplied(found findings) {
	published := ids(l.healthy)
	latest := map[string]int{} // For each group, the index in the published slice of the last applied message.
	for i, id := range l.applied {
		switch position := slices.Index(published, id); {
		case position < 0:
			found.add(wronglyApplied, id)
		case slices.Contains(l.applied[:i], id):
			found.add(appliedTwice, id)
		case l.external && l.effects[id] != 1:
			found.add(wrongEffects, id)
		case l.ordered && position < latest[l.healthy[position].Group]:
			found.add(outOfOrder, id)
		default:
			latest[l.healthy[position].Group] = position
		}
	}
	for id := range l.effects {
		if !slices.Contains(published, id) {
			found.add(wrongEffects, id)
		}
	}
}

// auditDeadLetters checks the dead letters. It allows several copies of a message, because copying
// and acknowledging are not atomic.
func (l *ledger) auditDeadLetters(found findings) {
	expected := ids(l.poison)
	for _, letter := range l.deadLetters {
		switch position := slices.Index(expected, letter.id()); {
		case position < 0:
			found.add(wronglyDead, letter.id()+": "+letter.Headers[adapter.ReasonHeader])
		case !l.intact(l.poison[position], letter):
			found.add(alteredDeadLetter, letter.id())
		}
	}
}

func (l *ledger) intact(original, letter Message) bool {
	for name, value := range original.Headers {
		if letter.Headers[name] != value {
			return false
		}
	}
	return bytes.Equal(original.Body, letter.Body) && (!l.ordered || original.Group == letter.Group) &&
		letter.Headers[adapter.ReasonHeader] != "" && letter.Headers[adapter.ConsumerHeader] == l.consumer
}
