package archive

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// Each step of the life cycle meets each fault at each of its file operations. It may fail, but must
// return no wrong result. After a power cut, every record must be there, and the step must succeed.
func TestFaultSweep(t *testing.T) {
	slow.Extended(t)
	for i, step := range lifeCycle {
		t.Run(step.name, func(t *testing.T) {
			inOwnProcess(t, func() {
				stopAfter(t, lifeCycle[:i]).sweep(t, step)
				t.Run("truncated-manifest", stopAfter(t, lifeCycle[:i+1]).truncateManifest)
			})
		})
	}
}

// inOwnProcess runs a test in a child process, because a failed store never releases its memory.
func inOwnProcess(t *testing.T, test func()) {
	const childVariable = "KVONCE_TEST_SWEEP_CHILD"
	if os.Getenv(childVariable) != "" {
		test()
		return
	}
	only := "^" + strings.ReplaceAll(t.Name(), "/", "$/^") + "$"
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.timeout=15m", "-test.run="+only)
	child.Env = append(os.Environ(), childVariable+"=1")
	output, err := child.CombinedOutput()
	t.Logf("%s", output)
	require.NoError(t, err)
	require.Contains(t, string(output), "--- PASS: "+t.Name()+" (")
}

// stoppedLife is a point in the life cycle, from which each case starts with a copy of the files.
type stoppedLife struct {
	*life
	files *memFS
}

func stopAfter(t *testing.T, steps []lifeStep) stoppedLife {
	s := stoppedLife{newLife(), newFS(t)}
	for _, step := range steps {
		l, err := s.startFrom(s.files)
		require.NoError(t, err, step.name)
		require.NoError(t, errors.Join(l.perform(step), l.compare(), closeHealthy(l.store)), step.name)
		s.life = l
	}
	return s
}

func (s stoppedLife) copyFiles() *memFS { return s.files.CrashClone(vfs.CrashCloneCfg{}) }

func (s stoppedLife) sweep(t *testing.T, step lifeStep) {
	for _, fault := range []diskFault{ioError, fullDisk, flippedBit, powerCut} {
		t.Run(string(fault), func(t *testing.T) {
			for nth := 1; ; nth++ {
				disk := &faultyDisk{files: s.copyFiles(), fault: fault, nth: nth}
				if s.tryFault(t, step, disk); disk.hit == nil {
					t.Logf("%d cases", nth-1)
					return
				}
			}
		})
	}
}

func (s stoppedLife) tryFault(t *testing.T, step lifeStep, disk *faultyDisk) {
	l, err := s.startFrom(disk.mount())
	require.NoError(t, err)
	stepErr := disk.during(func() error { return l.perform(step) })
	where := fmt.Sprintf("operation %d (%+v), after which the step returned: %v", disk.nth, disk.hit, stepErr)
	require.NotErrorIs(t, errors.Join(stepErr, l.compare()), errWrongResult, where)
	if disk.hit == nil {
		require.NoError(t, stepErr)
	} else if disk.fault != flippedBit {
		require.NotErrorIs(t, stepErr, inbox.ErrArchiveCorrupt, "a disk error is not corruption: %s", where)
	}

	files, completed := disk.captured, false
	if files == nil {
		files, completed = disk.cutPower(), stepErr == nil
	}
	_ = l.store.Close() // The store may have failed.
	if completed {
		require.NoError(t, l.checkRestart(files, disk.fault), where)
	} else {
		require.NoError(t, s.checkRestart(files, disk.fault, step), where)
	}
}

// checkRestart verifies that the files hold every record of l, and that the unfinished steps succeed.
func (l *life) checkRestart(files *memFS, fault diskFault, unfinished ...lifeStep) error {
	restarted, err := l.startFrom(files)
	if err != nil {
		return err
	}
	err = restarted.compare()
	for _, step := range unfinished {
		err = errors.Join(err, restarted.perform(step), restarted.compare())
	}
	if fault != flippedBit { // A seal's checksums come from a read, so the scrub could raise a false alarm.
		err = errors.Join(err, restarted.store.Scrub(restarted.state.Inbox().Extent(), noPause))
	}
	return errors.Join(err, restarted.store.Close())
}

// truncateManifest cuts the newest manifest at many offsets. The archive must then either
// report corruption at startup or be complete.
func (s stoppedLife) truncateManifest(t *testing.T) {
	const stride = 11 // bytes
	names, err := s.files.List(s.newest().dir)
	require.NoError(t, err)
	names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, "MANIFEST-") })
	path := s.files.PathJoin(s.newest().dir, slices.Max(names))
	content := readFile(t, s.files, path)
	for end := len(content) - 1; end >= 0; end -= stride {
		files := s.copyFiles()
		writeFile(t, files, path, content[:end])
		if l, err := s.startFrom(files); err != nil {
			require.ErrorIs(t, err, inbox.ErrArchiveCorrupt, "cut at %d", end)
		} else {
			require.NoError(t, errors.Join(l.compare(), l.store.Close()), "cut at %d", end)
		}
	}
	t.Logf("%d cases", (len(content)+stride-1)/stride)
}
