package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// releasedMaxima are frozen with feature levels 1 to 4.
var releasedMaxima = map[Setting]uint64{
	InboxRecords: 1e9, InboxConsumerRecords: 1e9, HTTPKeyRecords: 1e9,
	InboxBytes: 1 << 40, InboxConsumerBytes: 1 << 40, HTTPKeyBytes: 1 << 40,
}

func TestHigherQuotasRequireFeatureLevel5(t *testing.T) {
	for setting, limit := range releasedMaxima {
		w, info := worldAt(t, 4, Change{setting, limit}), settingInfos[setting]
		set := func(value uint64) *Response {
			return w.run(&Command{Kind: SetSettings, Changes: []Change{{setting, value}}})
		}
		a := set(limit + 1)
		require.Equal(t, []any{InvalidSetting, info.Name, uint64(0)}, []any{a.Failure, a.Detail, a.Limit})

		w.apply(&Entry{NewLevel: 5})
		require.Equal(t, NoFailure, set(5*limit).Failure)
		require.Equal(t, InvalidSetting, set(info.Max+1).Failure)
		require.Equal(t, 5*limit, w.s.Settings()[setting])
	}
}

func TestInitialQuotasAreCappedUntilFeatureLevel5(t *testing.T) {
	for setting, limit := range releasedMaxima {
		initial, s := DefaultSettings(), New()
		initial[setting] = 2 * limit
		mustApply(t, s, &Entry{Items: []Item{{Kind: ItemGenesis, Genesis: Genesis{Settings: initial}}}})
		require.False(t, s.Initialized(), "a released version rejects this genesis")
		mustApply(t, s, &Entry{Items: []Item{{Kind: ItemGenesis, Genesis: Genesis{Settings: initial.ForGenesis()}}}})
		require.True(t, s.Initialized())

		levelChange := func(current Settings, from, to uint64) Settings {
			changes := append(initial.AddedBetween(from, to), initial.UncappedBetween(from, to, current)...)
			next, err := current.withAt(to, changes)
			require.Nil(t, err)
			return next
		}
		require.Equal(t, initial, levelChange(s.Settings(), 1, 5))
		held := levelChange(s.Settings(), 1, 4)
		require.Equal(t, limit, held[setting])
		require.Equal(t, initial, levelChange(held, 4, 5))
		held[setting] = limit / 2
		require.Equal(t, held, levelChange(held, 4, 5), "an operator's value stays")
	}
}
