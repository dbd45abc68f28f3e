package node

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/internal/backup/shipping"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func warningNames(n *Node) (names []string) {
	for _, w := range n.outputWarnings() {
		names = append(names, w.Name)
	}
	return names
}

func TestBackupStatusHasEveryField(t *testing.T) {
	n := &Node{}
	require.Nil(t, n.backupStatus())
	require.Empty(t, warningNames(n))
	n.continuousBackup = func() shipping.Status {
		return shipping.Status{Location: "/b\xff", Encrypted: true, State: shipping.Current, Lag: time.Second, Shipped: 9,
			BaseIndex: 5, BaseTime: time.UnixMilli(7), WritingBase: true, Err: errors.New("no \xff"), UploadedBytes: 3, Failures: 2}
	}
	want := &kvoncev1.ContinuousBackup{Location: "/b?", Encrypted: true, State: "current", LagMs: 1000, ShippedIndex: 9,
		BaseIndex: 5, BaseUnixMs: 7, WritingBase: true, Error: "no ?", UploadedBytes: 3, Failures: 2}
	require.True(t, proto.Equal(want, n.backupStatus()), "%v", n.backupStatus())
}

func TestBackupWarnings(t *testing.T) {
	denied, old := errors.New("denied"), time.UnixMilli(1)
	for name, c := range map[string]struct {
		status        shipping.Status
		atOnce, later []string
	}{
		"idle":       {status: shipping.Status{State: shipping.Current}},
		"short lag":  {status: shipping.Status{State: shipping.Current, Lag: 59 * time.Second}},
		"behind":     {shipping.Status{State: shipping.Current, Lag: time.Minute}, []string{"backup_behind"}, nil},
		"no base":    {shipping.Status{State: shipping.Starting, Checked: true}, nil, []string{"backup_no_base"}},
		"unchecked":  {status: shipping.Status{State: shipping.Starting}},
		"copied":     {shipping.Status{State: shipping.Current, Copied: true}, []string{"backup_copy"}, nil},
		"unreadable": {shipping.Status{State: shipping.Starting, Err: denied}, nil, []string{"backup_store"}},
		"broken":     {shipping.Status{State: shipping.Broken, Err: denied}, []string{"backup_broken"}, []string{"backup_store"}},
		"rekeying":   {shipping.Status{State: shipping.Rekeying}, nil, []string{"backup_rekeying"}},
		"contested":  {shipping.Status{State: shipping.Conflict, Contested: true}, []string{"backup_conflict"}, nil},
		"overdue":    {shipping.Status{State: shipping.Current, BaseTime: old}, []string{"backup_base_overdue"}, nil},
		"conflict":   {shipping.Status{State: shipping.Conflict, Lag: time.Hour, Err: denied}, []string{"backup_conflict"}, nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := &Node{continuousBackup: func() shipping.Status { return c.status }}
			require.Equal(t, c.atOnce, warningNames(n), name)
			time.Sleep(backupGrace)
			require.Equal(t, append(c.atOnce, c.later...), warningNames(n), name)
		})
	}
}

func TestBriefStoreErrorsRaiseNoWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		status := shipping.Status{State: shipping.Current}
		n := &Node{continuousBackup: func() shipping.Status { return status }}
		for range 3 {
			for _, status.Err = range []error{errors.New("slow down"), errors.New("timeout"), nil} {
				require.Empty(t, warningNames(n))
				time.Sleep(backupGrace - time.Second)
			}
		}
	})
}

func TestBackupSettingsCauseWarningsOnlyAfterTheGrace(t *testing.T) {
	for name, a := range map[string]*kvoncev1.BackupAgreement{"backup_ended": {Ended: true}, "backup_settings": {Difference: "n2"}} {
		var w backupWatch
		require.Empty(t, w.memberWarnings(a, time.Now()))
		later := w.memberWarnings(a, time.Now().Add(backupGrace))
		require.Len(t, later, 1)
		require.Equal(t, name, later[0].Name)
	}
}
