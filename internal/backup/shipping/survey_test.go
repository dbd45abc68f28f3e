package shipping

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/backup/history"
)

// The leader keeps uploading, so a follower's listing is never empty.
func TestStoreThatIsEmptiedDuringWritesSoonGetsABase(t *testing.T) {
	withBackup(t, func(t *testing.T, r *rig) {
		r.writeFor(2 * time.Second)
		for _, o := range r.store.Objects() {
			require.NoError(t, r.store.Delete(t.Context(), o.Name))
		}
		r.writeFor(followerDelay + 3*turnDelay)
		require.NotEmpty(t, r.bases())
	})
}

func TestNodeWithoutARecipientWarnsOfAnEncryptedBase(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		key, err := age.GenerateX25519Identity()
		require.NoError(t, err)
		recipients, m := []age.Recipient{key.Recipient()}, r.Leader()
		encrypted := history.New(r.store, m.View().ClusterID(), recipients)
		warnings := func(recipients []age.Recipient) int {
			var log strings.Builder
			s := New(Config{Store: r.store, Recipients: recipients, Now: time.Now, Log: slog.New(slog.NewTextHandler(&log, nil))})
			b := newSurveyor(s, m.Replica, encrypted)
			require.NoError(t, b.survey(t.Context(), true))
			require.NoError(t, b.survey(t.Context(), true))
			return strings.Count(log.String(), "--backup-recipient")
		}
		require.Zero(t, warnings(nil))
		_, err = encrypted.PutBase(t.Context(), m.View(), time.Now(), strings.NewReader("state"))
		require.NoError(t, err)
		require.Equal(t, 1, warnings(nil))
		require.Zero(t, warnings(recipients))
	})
}

func TestEmptyStoreIsToldFromAnUncheckedOne(t *testing.T) {
	withCluster(t, func(t *testing.T, r *rig) {
		m := r.Leader()
		r.intercept(anyCall, hang)
		r.ship(m)
		time.Sleep(10 * time.Second)
		require.False(t, r.shippers[m].Status().Checked)
		r.intercept(baseUpload, hang)
		r.within(3*time.Minute, "the store is checked", func() bool { return r.shippers[m].Status().Checked })
		require.Equal(t, Starting, r.shippers[m].Status().State)
	})
}
