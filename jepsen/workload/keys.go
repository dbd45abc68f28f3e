package workload

import "sync"

// keys hands out key numbers in groups. The group field is the size of a group, and the uses field
// is the number of picks after which the next group begins.
type keys struct {
	group, uses int

	mu   sync.Mutex
	used int
}

// pick returns the number of the i-th key in the current group.
func (k *keys) pick(i int) int {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.used++
	return (k.used-1)/k.uses*k.group + i
}

// each calls f for every key of the groups used so far, in order, and stops at the first error.
func (k *keys) each(f func(int) error) error {
	k.mu.Lock()
	n := (k.used + k.uses - 1) / k.uses * k.group
	k.mu.Unlock()
	for i := range n {
		if err := f(i); err != nil {
			return err
		}
	}
	return nil
}
