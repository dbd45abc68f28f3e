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

// index maps each ID to its first position in a list.
type index map[string]int

func positions(list []string) index {
	x := make(index, len(list))
	for i, id := range slices.Backward(list) {
		x[id] = i
	}
	return x
}

func (x index) lacks(id string) bool {
	_, ok := x[id]
	return !ok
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

	healthy   []Message // must be applied; in publication order, without duplicates
	poison    []Message // must be dead-lettered
	strays    []Message // were put into the dead-letter queue by someone else, and must stay there
	replayed  []Message // are healthy, but may still have copies in the dead-letter queue
	maybeSent []string  // the keys of the poison messages that must be uncertain

	applied     []string       // message IDs in commit order
	effects     map[string]int // side effects by message ID
	deadLetters []Message
	uncertain   []string
}

// audit returns no findings if the ledger balances.
func (l *ledger) audit() findings {
	found := findings{}
	accounted := positions(slices.Concat(l.applied, ids(l.deadLetters)))
	for _, id := range ids(slices.Concat(l.healthy, l.poison, l.strays)) {
		if accounted.lacks(id) {
			found.add(lost, id)
		}
	}
	for _, key := range l.uncertain {
		if !slices.Contains(l.maybeSent, key) {
			found.add(leftUncertain, key)
		}
	}
	l.auditApplied(found)
	l.auditDeadLetters(found)
	return found
}

func (l *ledger) auditApplied(found findings) {
	published, first := positions(ids(l.healthy)), positions(l.applied)
	latest := map[string]int{} // For each group, the index in the published slice of the last applied message.
	for i, id := range l.applied {
		switch position := published[id]; {
		case published.lacks(id):
			found.add(wronglyApplied, id)
		case first[id] < i:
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
		if published.lacks(id) {
			found.add(wrongEffects, id)
		}
	}
}

// auditDeadLetters checks the dead letters. It allows several copies of a message, because copying
// and acknowledging are not atomic.
func (l *ledger) auditDeadLetters(found findings) {
	labelled := slices.Concat(l.poison, l.replayed)
	expected, strays := positions(ids(labelled)), positions(ids(l.strays))
	for _, letter := range l.deadLetters {
		switch id := letter.id(); {
		case !strays.lacks(id):
			if stray := l.strays[strays[id]]; !l.intact(stray, letter, stray.Headers[adapter.ConsumerHeader]) {
				found.add(alteredDeadLetter, id)
			}
		case expected.lacks(id):
			found.add(wronglyDead, id+": "+letter.Headers[adapter.ReasonHeader])
		case !l.intact(labelled[expected[id]], letter, l.consumer),
			letter.Headers[adapter.ReasonHeader] == "", letter.Headers[adapter.CodeHeader] == "":
			found.add(alteredDeadLetter, id)
		}
	}
}

func (l *ledger) intact(original, letter Message, consumer string) bool {
	for name, value := range original.Headers {
		if letter.Headers[name] != value {
			return false
		}
	}
	return bytes.Equal(original.Body, letter.Body) && (!l.ordered || original.Group == letter.Group) &&
		letter.Headers[adapter.ConsumerHeader] == consumer
}
