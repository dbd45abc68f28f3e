// Package storetest provides an in-memory object store with fault injection.
package storetest

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"iter"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
)

// Op names a method of objectstore.Store.
type Op string

// The operations that a Hook sees.
const (
	Put              Op = "Put"
	Get              Op = "Get"
	List             Op = "List"
	Directories      Op = "Directories"
	Delete           Op = "Delete"
	RemoveIncomplete Op = "RemoveIncomplete"
)

// Call describes an operation to a Hook. Delete makes one call for each object.
type Call struct {
	Op    Op
	Name  string // the object or prefix
	After bool   // the operation has taken effect
}

// Hook is called before and after each operation, without a lock. Its error fails the operation. To
// hang an operation, it waits for ctx.
type Hook func(ctx context.Context, call Call) error

// Memory is an objectstore.Store that works under testing/synctest.
type Memory struct {
	mu      sync.Mutex
	objects map[string]object
	offset  time.Duration
	hook    Hook
}

type object struct {
	content  []byte
	modified time.Time
}

// NewMemory returns an empty store.
func NewMemory() *Memory { return &Memory{objects: map[string]object{}} }

// SetHook replaces the hook. Nil removes it.
func (m *Memory) SetHook(hook Hook) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.hook = hook
}

// SetClockOffset sets how far the timestamps of new objects are ahead of time.Now.
func (m *Memory) SetClockOffset(offset time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.offset = offset
}

// Objects returns all objects in lexical order, without calling the hook.
func (m *Memory) Objects() []objectstore.Object { return m.selected("", "") }

func (m *Memory) String() string { return "memory" }

// Put implements objectstore.Store.
func (m *Memory) Put(ctx context.Context, name string, content io.Reader) error {
	return m.do(ctx, Put, name, func() error {
		b, err := io.ReadAll(content)
		if err != nil {
			return err
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		m.objects[name] = object{b, time.Now().Add(m.offset)}
		return nil
	})
}

// Get implements objectstore.Store.
func (m *Memory) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	var content []byte
	err := m.do(ctx, Get, name, func() error {
		m.mu.Lock()
		defer m.mu.Unlock()
		o, ok := m.objects[name]
		if !ok {
			return fmt.Errorf("read %s: %w", name, objectstore.ErrNotFound)
		}
		content = o.content
		return nil
	})
	if err != nil {
		return nil, err
	}
	return io.NopCloser(bytes.NewReader(content)), nil
}

// List implements objectstore.Store.
func (m *Memory) List(ctx context.Context, prefix, after string) iter.Seq2[objectstore.Object, error] {
	return func(yield func(objectstore.Object, error) bool) {
		var objects []objectstore.Object
		if err := m.do(ctx, List, prefix, func() error { objects = m.selected(prefix, after); return nil }); err != nil {
			yield(objectstore.Object{}, err)
			return
		}
		for _, o := range objects {
			if !yield(o, nil) {
				return
			}
		}
	}
}

// Directories implements objectstore.Store.
func (m *Memory) Directories(ctx context.Context, prefix string) ([]string, error) {
	var names []string
	err := m.do(ctx, Directories, prefix, func() error {
		for _, o := range m.selected(prefix, "") {
			if name, _, ok := strings.Cut(o.Name[len(prefix):], "/"); ok {
				names = append(names, name)
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// Delete implements objectstore.Store.
func (m *Memory) Delete(ctx context.Context, names ...string) error {
	for _, name := range names {
		err := m.do(ctx, Delete, name, func() error {
			m.mu.Lock()
			defer m.mu.Unlock()
			delete(m.objects, name)
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// RemoveIncomplete only calls the hook, because a failed Put leaves nothing in memory.
func (m *Memory) RemoveIncomplete(ctx context.Context, prefix string, _ time.Time) error {
	return m.do(ctx, RemoveIncomplete, prefix, func() error { return nil })
}

func (m *Memory) selected(prefix, after string) []objectstore.Object {
	m.mu.Lock()
	defer m.mu.Unlock()
	var objects []objectstore.Object
	for name, o := range m.objects {
		if strings.HasPrefix(name, prefix) && name > after {
			objects = append(objects, objectstore.Object{Name: name, Size: int64(len(o.content)), Modified: o.modified})
		}
	}
	slices.SortFunc(objects, func(a, b objectstore.Object) int { return strings.Compare(a.Name, b.Name) })
	return objects
}

func (m *Memory) do(ctx context.Context, op Op, name string, apply func() error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err := m.callHook(ctx, Call{op, name, false}); err != nil {
		return err
	}
	if err := apply(); err != nil {
		return err
	}
	return m.callHook(ctx, Call{op, name, true})
}

func (m *Memory) callHook(ctx context.Context, call Call) error {
	m.mu.Lock()
	hook := m.hook
	m.mu.Unlock()
	if hook == nil {
		return nil
	}
	return hook(ctx, call)
}
