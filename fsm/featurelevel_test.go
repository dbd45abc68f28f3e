package fsm

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/state/canon"
)

func TestFeatureLevelNeverDecreases(t *testing.T) {
	w := newWorld(t)
	require.Equal(t, uint64(1), w.s.Level())
	w.time = 500
	w.apply(&Entry{NewLevel: 2, Wall: 7000})
	second := LevelChange{Level: 2, Index: w.s.Index(), Time: 500, Wall: 7000}
	before := w.s.Copy()
	w.time = 900
	for _, levelChange := range []uint64{5, 5, 3} { // skips levels 3 and 4
		w.apply(&Entry{NewLevel: levelChange})
		require.Equal(t, uint64(5), w.s.Level())
	}
	require.Equal(t, []LevelChange{second}, before.levelChanges, "a copy doesn't change")
	require.Len(t, w.s.levelChanges, 2)
	require.Equal(t, second, w.s.levelChanges[0])
	require.Equal(t, uint64(900), w.s.levelChanges[1].Time)

	again := restored(t, snapshotOf(t, w.s))
	require.Equal(t, w.s.levelChanges, again.levelChanges)
	require.Equal(t, w.s.Digest(), again.Digest())
}

// Below feature level 2, the state machine responds in the same way as older versions, which do not
// know the setting.
func TestRequireTLSSettingRequiresFeatureLevel2(t *testing.T) {
	w := newWorld(t)
	set := &Command{Kind: SetSettings, Changes: []Change{{RequireTLS, 1}}}
	require.Equal(t, uint64(2), set.Level())
	a := w.run(set)
	require.Equal(t, []any{InvalidSetting, "setting 29"}, []any{a.Failure, a.Detail})
	w.apply(&Entry{NewLevel: 2})
	require.Equal(t, NoFailure, w.run(set).Failure)
	require.Equal(t, uint64(1), w.s.Settings()[RequireTLS])
}

// Copies of a state that raise their levels independently must not append to a shared history
// slice.
func TestStateCopiesRaiseFeatureLevelIndependently(t *testing.T) {
	w := newWorld(t)
	w.apply(&Entry{NewLevel: 2})
	one, other := w.s.Copy(), w.s.Copy()
	mustApply(t, one, &Entry{NewLevel: 3})
	mustApply(t, other, &Entry{NewLevel: 4})
	require.Equal(t, []uint64{3, 4, 2}, []uint64{one.Level(), other.Level(), w.s.Level()})
}

func TestFeatureLevelCannotBeRaisedBeforeGenesis(t *testing.T) {
	s := New()
	mustApply(t, s, &Entry{NewLevel: 2})
	require.Equal(t, uint64(1), s.Level())
}

// NewLevelOf reads the level even if this version cannot decode the rest of the entry.
func TestFeatureLevelIsReadFromEntryWithUnknownFormat(t *testing.T) {
	e := &Entry{NewLevel: 300, Time: 1}
	b := e.Encode(nil)
	require.Equal(t, uint64(300), NewLevelOf(b))
	require.Equal(t, uint64(300), NewLevelOf(append(b[:3:3], "of a later version"...)))
	require.Zero(t, NewLevelOf((&Entry{Time: 300}).Encode(nil)))
	require.Zero(t, NewLevelOf(nil))
	for _, low := range []byte{0, 1} {
		_, err := DecodeEntry(append([]byte{raiseLevelVersion, low}, b[3:]...))
		require.ErrorIs(t, err, canon.ErrNotCanonical)
	}
}

// A snapshot omits the feature level history until the level is first raised, so that the first
// release can read it. A non-empty history has exactly one valid encoding.
func TestFeatureLevelHistoryEncodingIsCanonical(t *testing.T) {
	require.Empty(t, appendLevelChanges(nil, New().levelChanges))
	for _, bad := range [][]byte{{0}, {1, 1, 9, 9, 9}, {2, 3, 9, 9, 9, 2, 9, 9, 9}} {
		r := canon.NewReader(bytes.Clone(bad))
		decodeLevelChanges(r)
		require.Error(t, r.Done(), "%v", bad)
	}
}
