//go:build !windows

package lossfs

import (
	"slices"

	"github.com/hanwen/go-fuse/v2/fs"
)

// A change is one creation, link, rename or removal that isn't durable yet.
type change struct {
	dirs    []*dir       // the directories that the change modifies, creates or removes
	created *file        // the file that the change creates, if any
	moved   *file        // the file that gains a name by a link or a rename, if any
	grows   string       // the path for which the change needs disk space, if any
	removed *file        // the file that loses a name, if any
	link    bool         // whether the moved file keeps its other names
	apply   func() error // applies the change to the backing directory
}

// A journal holds changes in the order in which they happened.
type journal []change

// take removes and returns the pending changes to directory d, or the change that created the given
// file. The result also includes everything that must become durable first, namely earlier changes
// to the same directories and files. As a result, each backing directory is always in a state that
// was once visible at the mountpoint, and the target of a link always exists in the backing
// directory.
func (j *journal) take(d *dir, created *file) (taken []change) {
	needed := map[node]bool{}
	if d != nil {
		needed[d] = true
	}
	var rest []change
	for _, c := range slices.Backward(*j) {
		if !c.touches(needed) && (created == nil || c.created != created) {
			rest = append(rest, c)
			continue
		}
		taken = append(taken, c)
		for _, n := range c.nodes() {
			needed[n] = true
		}
	}
	slices.Reverse(taken)
	slices.Reverse(rest)
	*j = rest
	return taken
}

// remove records that the change removes a name of n.
func (c *change) remove(n *fs.Inode) {
	switch n := n.Operations().(type) {
	case *dir:
		c.dirs = append(c.dirs, n)
	case *file:
		c.removed = n
	}
}

// nodes returns the directories and files that the change involves.
func (c change) nodes() (all []node) {
	for _, d := range c.dirs {
		all = append(all, d)
	}
	for _, f := range []*file{c.created, c.moved, c.removed} {
		if f != nil {
			all = append(all, f)
		}
	}
	return all
}

func (c change) touches(nodes map[node]bool) bool {
	return slices.ContainsFunc(c.nodes(), func(n node) bool { return nodes[n] })
}

// commit applies changes to the backing directory.
func commit(changes []change) error {
	for _, c := range changes {
		if err := c.apply(); err != nil {
			return err
		}
	}
	return nil
}
