package inbox

import (
	"bytes"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/backup"
)

// small is a dataset that uses every account more than once and does not divide evenly among the
// consumers.
var small = dataset{records: 2*accounts + 3, interval: 7}

func backupOf(t *testing.T, d dataset) *bytes.Buffer {
	var file bytes.Buffer
	require.NoError(t, d.writeBackup(&file))
	return &file
}

// processIn applies a message directly to the state s, using the same command that message.process
// would send.
func processIn(t *testing.T, s *fsm.State, m message) *inbox.Response {
	call := inbox.Call{Kind: inbox.Process, Fingerprint: string(m.fingerprint()), Result: m.result()}
	call.Name, call.Message = m.consumer(), m.key()
	debit := fsm.Op{Kind: fsm.Increment, Key: []byte(m.accountKey()), Delta: amount}
	command := fsm.Command{Kind: fsm.Kind(call.Kind), Inbox: &call, Txn: fsm.Txn{Then: []fsm.Op{debit}}}
	results, err := apply(s, fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemUnregistered, Command: command.Encode()}}})
	require.NoError(t, err)
	response, err := results[0].Response()
	require.NoError(t, err)
	require.NotNil(t, response.Inbox)
	return response.Inbox
}

func TestBackupPassesInspection(t *testing.T) {
	contents, header, err := backup.Inspect(backupOf(t, small))
	require.NoError(t, err)
	require.EqualValues(t, fsm.FeatureLevel, header.FeatureLevel)
	require.EqualValues(t, small.records, contents.Messages)
	require.Equal(t, small.end(), contents.Time)
}

func TestRestoredMessagesAreDuplicates(t *testing.T) {
	s, _, err := backup.Read(backupOf(t, small))
	require.NoError(t, err)
	for m := range message(small.records) {
		response := processIn(t, s, m)
		require.Equal(t, inbox.Duplicate, response.Status)
		require.Equal(t, m.result(), response.Result)
	}
	require.Equal(t, inbox.Processed, processIn(t, s, message(small.records)).Status)
}

func TestGeneratedRecordsMatchRecordsOfProcessedMessages(t *testing.T) {
	processed, err := small.emptyState()
	require.NoError(t, err)
	for m := range message(small.records) {
		require.Len(t, m.key(), 36)
		require.NoError(t, advance(processed, small.since(m)))
		require.Equal(t, inbox.Processed, processIn(t, processed, m).Status)
	}
	restored, _, err := backup.Read(backupOf(t, small))
	require.NoError(t, err)
	require.Equal(t, processed.Inbox().Digest(), restored.Inbox().Digest())
}

func BenchmarkWriteBackup(b *testing.B) {
	require.NoError(b, dataset{records: int64(b.N), interval: 1}.writeBackup(io.Discard))
}
