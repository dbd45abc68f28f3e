package fsm

import (
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// levelFeatures lists the commands, operations, inbox calls and comparisons that a level added.
type levelFeatures struct {
	kinds     []Kind
	calls     []inbox.Kind
	targets   []Target
	relations []Relation
}

// frozenLevels gets an entry when a feature level is released. An entry must never change.
var frozenLevels = map[atLevel]levelFeatures{
	1: {
		kinds: []Kind{Put, Delete, DeleteRange, Increment, Append, Get, ReadRange, Transaction, SetSettings},
		calls: []inbox.Kind{
			inbox.Process, inbox.Begin, inbox.Extend, inbox.Complete, inbox.Abandon,
			inbox.Resolve, inbox.SetConsumer, inbox.Redrive, inbox.Discard, inbox.Attach,
		},
		targets:   []Target{TargetValue, TargetVersion, TargetModRevision, TargetCreateRevision, TargetExists},
		relations: []Relation{Equal, NotEqual, Less, Greater},
	},
	2: {
		kinds:   []Kind{IncrementWithMin, SetAccess},
		targets: []Target{TargetInteger},
	},
	3: {
		kinds: []Kind{PutEphemeral, JoinLock, TryLock, CheckLock},
		calls: []inbox.Kind{inbox.Release, inbox.Retry, inbox.Pause, inbox.Resume, inbox.PauseAll, inbox.ResumeAll},
	},
	4: {
		kinds: []Kind{ExpireClients, ResetClockMark},
		calls: []inbox.Kind{inbox.Stop, inbox.Unstop, inbox.RetryCorrected},
	},
	5: {kinds: []Kind{ProcessBatch}},
	6: {kinds: []Kind{ImportItems}},
	7: {kinds: []Kind{PutKeepTTL, Refresh}},
	8: {kinds: []Kind{PutNext}, relations: []Relation{LessOrEqual, GreaterOrEqual}},
}

func TestEveryReleasedLevelIsFrozen(t *testing.T) {
	for commit, highest := range released.Levels {
		for level := atLevel(1); level <= atLevel(highest); level++ {
			if _, frozen := frozenLevels[level]; !frozen {
				t.Errorf("release %s supports feature level %d; list what that level added in frozenLevels",
					released.Numbers[commit], level)
			}
		}
	}
}

// A kind that joins a released level runs on new nodes and fails on old ones, so the replicas
// diverge. The test queries the decoder, which could fail to consult minLevel.
func TestReleasedLevelsGainNoKinds(t *testing.T) {
	for number := range 256 {
		kind := Kind(number)
		listsKind := func(added levelFeatures) bool {
			return slices.Contains(added.kinds, kind) || slices.Contains(added.calls, inbox.Kind(kind))
		}
		knowsKind := func(level atLevel) bool { return decoderKnowsKind(level, kind) }
		assert.Equal(t, frozenLevelsFrom(listsKind), frozenLevelsWhere(knowsKind),
			"the released levels that know kind %d have changed; %s", kind, useNextLevel)
	}
}

func TestReleasedLevelsGainNoComparisons(t *testing.T) {
	for number := range 256 {
		target := Target(number)
		listsTarget := func(added levelFeatures) bool { return slices.Contains(added.targets, target) }
		knowsTarget := func(level atLevel) bool {
			return decoderAccepts(level, Compare{Key: []byte("k"), Relation: Equal, Target: target})
		}
		assert.Equal(t, frozenLevelsFrom(listsTarget), frozenLevelsWhere(knowsTarget),
			"the released levels that know comparison target %d have changed; %s", target, useNextLevel)
	}
}

func TestReleasedLevelsGainNoRelations(t *testing.T) {
	for number := range 256 {
		relation := Relation(number)
		listsRelation := func(added levelFeatures) bool { return slices.Contains(added.relations, relation) }
		knowsRelation := func(level atLevel) bool {
			return decoderAccepts(level, Compare{Key: []byte("k"), Relation: relation, Target: TargetValue})
		}
		assert.Equal(t, frozenLevelsFrom(listsRelation), frozenLevelsWhere(knowsRelation),
			"the released levels that know relation %d have changed; %s", relation, useNextLevel)
	}
}

const useNextLevel = "give a new one an unreleased level in its minLevel, and leave frozenLevels as it is; " +
	`see "Feature levels" in docs/internals/changing.md`

// frozenLevelsFrom returns the level whose entry lists a feature, and all later frozen levels.
func frozenLevelsFrom(listsFeature func(levelFeatures) bool) []int {
	for first, added := range frozenLevels {
		if listsFeature(added) {
			return frozenLevelsWhere(func(level atLevel) bool { return level >= first })
		}
	}
	return nil
}

// frozenLevelsWhere returns the frozen levels that meet a condition, in ascending order.
func frozenLevelsWhere(condition func(atLevel) bool) (levels []int) {
	for level := range frozenLevels {
		if condition(level) {
			levels = append(levels, int(level))
		}
	}
	slices.Sort(levels)
	return levels
}

// decoderKnowsKind decodes only the kind's byte, so a known kind fails too, but with another error.
func decoderKnowsKind(level atLevel, kind Kind) bool {
	encoded := []byte{byte(kind)}
	_, asCommand := level.decodeCommand(encoded, new(canon.Reader), new(inbox.Call), nil)

	reader := canon.NewReader(encoded)
	level.decodeOp(reader)
	asOperation := reader.Done()

	return !errors.Is(asCommand, errUnknownKind) || !errors.Is(asOperation, errUnknownKind)
}

func decoderAccepts(level atLevel, compare Compare) bool {
	reader := canon.NewReader(compare.append(nil))
	level.decodeCompare(reader)
	return reader.Done() == nil
}
