package archive

import (
	"io"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
)

// slowFile adds the operation for which errorfs has no hook.
type slowFile struct {
	vfs.File
	delay func()
}

func (f slowFile) Close() error { f.delay(); return nil }

func (f slowFile) Prefetch(int64, int64) error { f.delay(); return nil }

func (f slowFile) SyncData() error { f.delay(); return nil }

func (f slowFile) SyncTo(int64) (bool, error) { f.delay(); return false, nil }

// unwatchedMethods calls each method of an interface with zero arguments, and returns those during
// which no stall was reported.
func unwatchedMethods[T any](x T, stalls chan error) (names []string) {
	for method := range reflect.TypeFor[T]().Methods() {
		var args []reflect.Value
		for in := range method.Type.Ins() {
			if in.Kind() != reflect.Slice || !method.Type.IsVariadic() {
				args = append(args, reflect.Zero(in))
			}
		}
		reflect.ValueOf(x).MethodByName(method.Name).Call(args)
		if len(stalls) == 0 {
			names = append(names, method.Name)
		}
		for len(stalls) > 0 {
			<-stalls
		}
	}
	return slices.Sorted(slices.Values(names))
}

// The test also fails if a new version of Pebble adds an operation.
func TestEveryFileOperationIsWatched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hung, stalls := false, make(chan error, 10)
		delay := func() { time.Sleep(time.Minute) }
		inner := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(errorfs.Op) error {
			if !hung {
				return nil
			}
			delay()
			return io.ErrNoProgress
		}))
		w := &watchedFS{inner, time.Second, func(err error) { stalls <- err }}
		f, err := inner.Create("file", vfs.WriteCategoryUnspecified)
		require.NoError(t, err)
		hung = true
		require.Equal(t, []string{"PathBase", "PathDir", "PathJoin", "Unwrap"}, unwatchedMethods[vfs.FS](w, stalls))
		require.Equal(t, []string{"Fd"}, unwatchedMethods[vfs.File](&watchedFile{slowFile{f, delay}, w}, stalls))
	})
}
