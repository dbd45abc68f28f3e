package engine

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// repeats reports whether c repeats an earlier command, and returns the number of fences that the
// earlier command had. The comparison ignores the fences and the keys of all other lock checks,
// because a restarted process holds its lock under a new key.
func (c *call) repeats(earlier *kvoncev1.Command) (fences int, same bool) {
	if proto.Equal(earlier, c.command) {
		return c.fences, true
	}
	before, now := convert.Txn(earlier), convert.Txn(c.command)
	if before == nil || now == nil {
		return 0, false
	}
	// A journal does not store the number of fences, so derive it from the number of operations.
	fences = c.fences + len(before.ThenOps) - len(now.ThenOps)
	sameBranch := func(before, now []*kvoncev1.Op) bool {
		return startsWithLockChecks(before, fences) && slices.EqualFunc(before[fences:], now[c.fences:], sameOp)
	}
	sameOps := sameBranch(before.ThenOps, now.ThenOps) && sameBranch(before.ElseOps, now.ElseOps)
	sameCompares := proto.Equal(&kvoncev1.Txn{Compares: before.Compares}, &kvoncev1.Txn{Compares: now.Compares})
	return fences, sameOps && sameCompares
}

func startsWithLockChecks(ops []*kvoncev1.Op, count int) bool {
	return 0 <= count && count <= len(ops) && !slices.ContainsFunc(ops[:count], isNotLockCheck)
}

func isNotLockCheck(o *kvoncev1.Op) bool { return o.GetCheckLock() == nil }

func sameOp(a, b *kvoncev1.Op) bool {
	return (a.GetCheckLock() != nil && b.GetCheckLock() != nil) || proto.Equal(a, b)
}

// hasNewFence reports whether c repeats a command that was rejected only because of its lock, and
// has a different fence. Such a command has definitely not run, so c may be sent in its place.
func (c *call) hasNewFence(earlier journal.Entry) bool {
	return earlier.Response.GetCode() == kvoncev1.Code_LOCK_LOST && classify(earlier.Response) == failed &&
		!proto.Equal(earlier.Command, c.command)
}
