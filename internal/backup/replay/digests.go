package replay

import (
	"fmt"

	"github.com/kvonce/kvonce/fsm"
)

// retainedDigests is how far back a claim may refer. A node keeps as many digests.
const retainedDigests = 4096

// digestError reports that the replayed state differs from what the cluster recorded.
type digestError struct {
	mismatch error
	verified Point
}

func (e *digestError) Error() string {
	return fmt.Sprintf("%v. The last verified point is %v; restore it with --to-index %d, "+
		"or accept the replayed state with --ignore-digests", e.mismatch, e.verified, e.verified.Index)
}

type digestAt struct {
	Point
	sum uint64
}

// digestCheck compares the replayed states with the digests in the backup. A segment or manifest
// records the digest of one node, whose memory may have been corrupt, so a later match refutes a
// mismatch. A claim holds the digest of a majority, and is final.
type digestCheck struct {
	warn    func(error)
	lenient bool // see Reader.IgnoreDigests

	ring [retainedDigests]digestAt
	// verified is the last point that matched any digest, and claimed the last that matched a
	// claim.
	verified, reported Point
	// doubt is the first mismatch that nothing has refuted, and doubted the index of the last.
	doubt   error
	doubted uint64
}

func (d *digestCheck) add(p Point, sum uint64) { d.ring[p.Index%retainedDigests] = digestAt{p, sum} }

func (d *digestCheck) at(index uint64) (digestAt, bool) {
	own := d.ring[index%retainedDigests]
	return own, own.Index == index && index != 0
}

// recorded checks the digest that the named object records, and reports whether it differs.
func (d *digestCheck) recorded(name func() string, index, sum uint64) (differs bool) {
	own, known := d.at(index)
	if !known {
		return false
	}
	if own.sum == sum {
		d.confirm(own.Point)
		return false
	}
	if d.doubted = max(d.doubted, index); d.doubt == nil {
		d.doubt = fmt.Errorf("%s records digest %016x at index %d, but the replayed state has %016x", name(), sum, index, own.sum)
	}
	d.confirm(d.verified)
	return true
}

func (d *digestCheck) confirm(p Point) {
	if p.Index > d.verified.Index {
		d.verified = p
	}
	if d.doubt != nil && d.doubted <= d.verified.Index {
		d.warn(fmt.Errorf("%w; the digest at index %d confirms the replay, so the node that wrote that object "+
			"may have had corrupt memory", d.doubt, d.verified.Index))
		d.doubt = nil
	}
}

func (d *digestCheck) digestReport(c *fsm.DigestReport) error {
	own, known := d.at(c.Index)
	if !known || c.Scheme != fsm.DigestScheme {
		return nil
	}
	if own.sum == c.Sum {
		d.reported = own.Point
		d.confirm(own.Point)
		return nil
	}
	mismatch := fmt.Errorf("a majority of the voters had digest %016x at index %d, but the replayed state has %016x",
		c.Sum, c.Index, own.sum)
	if !d.lenient {
		return &digestError{mismatch, d.reported}
	}
	if d.doubted = max(d.doubted, c.Index); d.doubt == nil {
		d.doubt = mismatch
	}
	return nil
}

// unsettled reports whether the state at an index needs a later digest to confirm it.
func (d *digestCheck) unsettled(index uint64) bool {
	return d.doubt != nil && d.verified.Index < index
}

// verdict returns the error for the state at an index, once no more digests will be checked.
func (d *digestCheck) verdict(index uint64) error {
	if !d.unsettled(index) {
		return nil
	}
	if d.lenient {
		d.warn(d.doubt)
		return nil
	}
	return &digestError{d.doubt, d.verified}
}
