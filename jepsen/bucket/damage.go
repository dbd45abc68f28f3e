package bucket

import (
	"maps"
	"slices"
	"strings"
	"time"
)

// Names returns the sorted names of the objects that contain a text.
func (s State) Names(text string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.objects)), func(key string) bool { return !strings.Contains(key, text) })
}

// Remove deletes an object.
func (b *Bucket) Remove(key string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.state.objects, key)
}

// Empty cuts an object to 0 bytes.
func (b *Bucket) Empty(key string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.state.objects[key] = object{modified: time.Now()}
}
