//go:build !windows

package lossfs

import (
	"slices"

	"github.com/hanwen/go-fuse/v2/fs"
)

// A change is one creation, rename or removal that isn't durable yet.
type change struct {
	dirs  []*dir       // the folders that it changes, and the folder that it makes or removes
	made  *file        // the file whose creation it is, if it is one
	grows bool         // it needs space
	gone  *file        // the file that loses its name, if one does
	apply func() error // does it in the backing
}

// A journal holds changes in the order in which they happened.
type journal []change

// take removes the changes of a folder, or the creation of a file, and all that must be durable before them: earlier
// changes of the same folders. So a folder of the backing is always one that the mountpoint has shown before.
func (j *journal) take(d *dir, made *file) (taken []change) {
	dirs := map[*dir]bool{}
	if d != nil {
		dirs[d] = true
	}
	var rest []change
	for _, c := range slices.Backward(*j) {
		if !c.touches(dirs) && (made == nil || c.made != made) {
			rest = append(rest, c)
			continue
		}
		taken = append(taken, c)
		for _, d := range c.dirs {
			dirs[d] = true
		}
	}
	slices.Reverse(taken)
	slices.Reverse(rest)
	*j = rest
	return taken
}

// remove says that a node loses its name.
func (c *change) remove(n *fs.Inode) {
	switch n := n.Operations().(type) {
	case *dir:
		c.dirs = append(c.dirs, n)
	case *file:
		c.gone = n
	}
}

func (c change) touches(dirs map[*dir]bool) bool {
	return slices.ContainsFunc(c.dirs, func(d *dir) bool { return dirs[d] })
}

// commit does changes in the backing.
func commit(changes []change) error {
	for _, c := range changes {
		if err := c.apply(); err != nil {
			return err
		}
	}
	return nil
}
