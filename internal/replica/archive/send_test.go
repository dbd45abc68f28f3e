package archive

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// traffic counts what transfers have sent.
type traffic struct{ rows, fileBytes uint64 }

var errInterrupted = errors.New("interrupted")

// transfer stops once stop returns true, unless stop is nil.
func (c *traffic) transfer(leader, follower *fixture, stop func() bool) error {
	return leader.store.Send(stateOf(leader.state), func(request []byte, records int) ([]byte, error) {
		if stop != nil && stop() {
			return nil, errInterrupted
		}
		if file, err := decodeFileChunk(request); err == nil {
			c.fileBytes += uint64(len(file.data))
		} else {
			c.rows += uint64(records)
		}
		response, _, err := follower.store.Receive(stateOf(follower.state), request)
		return response, err
	})
}

func bytesOf(list []*generation) (n uint64) {
	for _, g := range list {
		n += g.diskBytes.Load()
	}
	return n
}

func TestCatchUpCopiesOnlyTheMissingGenerations(t *testing.T) {
	t.Parallel()
	leader, follower := withGenerations(t, newFS(t), 3), newFixture(t, newFS(t))
	follower.fill(0, 100)
	var sent traffic
	require.NoError(t, sent.transfer(leader, follower, nil))
	require.Equal(t, traffic{10, bytesOf(sealed(leader.store)[1:])}, sent)
	follower.install(leader)
	require.NoError(t, follower.reopen())
	require.Equal(t, stageReceived, sealed(follower.store)[0].stage())
	follower.requireMessages(310)
	require.Equal(t, stageSealed, sealed(follower.store)[0].stage())
	require.NotContains(t, follower.names(), incomingDir)
}

func TestCopyResumesAfterAnInterruption(t *testing.T) {
	t.Parallel()
	leader := withGenerations(t, newFS(t), 2)
	for _, restart := range []bool{false, true} {
		leader.store.options.ChunkBytes = 500
		if restart { // a restart repeats an incomplete file
			leader.store.options.ChunkBytes = 0
		}
		follower, sent := newFixture(t, newFS(t)), traffic{}
		for !follower.store.Covers(stateOf(follower.state), stateOf(leader.state)) {
			before := sent
			if err := sent.transfer(leader, follower, func() bool { return sent != before }); err != nil {
				require.ErrorIs(t, err, errInterrupted)
			}
			require.LessOrEqual(t, sent.fileBytes, bytesOf(sealed(leader.store)))
			if restart {
				require.NoError(t, follower.reopen())
			}
		}
		require.EqualValues(t, 10, sent.rows)
		follower.install(leader)
		follower.requireMessages(210)
	}
}

func TestNextLeaderContinuesWithItsOwnGenerations(t *testing.T) {
	t.Parallel()
	first, follower := withGenerations(t, newFS(t), 6), newFixture(t, newFS(t))
	err := new(traffic).transfer(first, follower, func() bool { return len(sealed(follower.store)) == 5 })
	require.ErrorIs(t, err, errInterrupted)
	second, sent := first.restored(200), traffic{}
	require.NoError(t, sent.transfer(second, follower, nil))
	require.Equal(t, traffic{0, bytesOf(sealed(second.store)[2:])}, sent)
	follower.install(second)
	follower.requireMessages(610)
}

func TestCorruptionDoesNotSpreadToTheFollower(t *testing.T) {
	t.Parallel()
	leader, follower := withGenerations(t, newFS(t), 2), newFixture(t, newFS(t))
	list := sealed(leader.store)
	flipBit(t, leader.fs, list[0].dir+"/"+filterFile)
	flipBit(t, leader.fs, list[1].dir+"/"+list[1].seal.database[0].name) // a table
	require.ErrorIs(t, new(traffic).transfer(leader, follower, nil), errFileCorrupt)
	require.ErrorIs(t, new(traffic).transfer(leader, follower, nil), inbox.ErrArchiveCorrupt)
	require.Len(t, sealed(follower.store), 1, "the leader has repaired its filter")
	require.False(t, follower.store.Covers(stateOf(follower.state), stateOf(leader.state)))
	require.NoError(t, follower.store.Err())
}

func TestCopyWaitsForFreeSpace(t *testing.T) {
	t.Parallel()
	disk := newSmallDisk(t)
	leader, follower := withGenerations(t, newFS(t), 1), newFixture(t, disk)
	disk.size.Store(1 << 20)
	require.ErrorIs(t, new(traffic).transfer(leader, follower, nil), errNoSpace)
	disk.size.Store(1 << 30)
	follower.receiveFrom(leader)
	follower.install(leader)
	follower.requireMessages(110)
}

func TestResumedCopyReplacesACorruptFile(t *testing.T) {
	t.Parallel()
	leader, follower, sent := withGenerations(t, newFS(t), 1), newFixture(t, newFS(t)), traffic{}
	require.ErrorIs(t, sent.transfer(leader, follower, func() bool { return sent.fileBytes > 0 }), errInterrupted)
	l := sealed(leader.store)[0].seal
	flipBit(t, follower.fs, fmt.Sprintf("%s/%x/%s", follower.store.disk.path(incomingDir), l.self.sum, l.database[0].name))
	require.NoError(t, follower.reopen())
	follower.receiveFrom(leader)
	follower.install(leader)
	follower.requireMessages(110)
}

func TestRowsThatTwoLeadersSentAreStoredOnce(t *testing.T) {
	t.Parallel()
	first, follower := withGenerations(t, newFS(t), 2), newFixture(t, newFS(t))
	err := new(traffic).transfer(first, follower, func() bool { return len(sealed(follower.store)) == 1 })
	require.ErrorIs(t, err, errInterrupted)
	follower.receiveFrom(first.restored(200))
	follower.install(first)
	follower.compact()
	rows, _ := stored(t, follower.store, rowTag)
	require.Equal(t, 210, rows)
	follower.requireMessages(210)
}
