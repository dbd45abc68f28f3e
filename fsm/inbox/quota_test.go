package inbox

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// The entity quota also applies when a message with an existing record introduces a new entity.
// Otherwise entities could grow without limit, because they can outlive message keys.
func TestEntityQuotaAppliesToExistingMessages(t *testing.T) {
	b, lim, at := New(), testLimits(), Moment{Wall: 1000, EntryWall: 1000}
	call := func(c Call) Decision {
		c.Name = "payments"
		d, _ := apply(b, at, lim, &c, effect{})
		return d
	}
	call(Call{Kind: SetConsumer, Declared: true, Periods: RetentionPeriods{Retention: 1, EntityRetention: maxDuration}})
	for i := range 3 * lim.Entities {
		key := Key{Message: fmt.Sprint(i)}
		grant := call(Call{Kind: Begin, Key: key, Owner: [16]byte{1}})
		require.Equal(t, Abandoned, call(Call{Kind: Abandon, Key: key, Fence: grant.Response.Fence}).Response.Status)
		done := call(Call{Kind: Process, Key: key, Entity: key.Message})
		require.Equal(t, i >= lim.Entities, done.Problem != nil, "entity %d", i)
		at.Time += 100
		removeDue(b, at.Time, 10)
	}
	require.Equal(t, lim.Entities, b.Stats().Entities)
}
