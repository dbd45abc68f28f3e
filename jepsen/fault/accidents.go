//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// StalledLog stops reading the pipes behind the nodes' standard output and standard error.
func StalledLog(who chooser) Fault {
	var resumes cleanups
	return Fault{
		Name: "stalled-log", Choose: who,
		Inject: func(ctx context.Context, _ *Env, nodes []*cluster.Node) error {
			for _, n := range nodes {
				resume, err := n.StallLog(ctx)
				if err != nil {
					return err
				}
				resumes.add(resume)
			}
			return nil
		},
		Confirm: noop, // Inject returns once the pipes are full.
		Heal: func(context.Context, *Env, []*cluster.Node) error {
			resumes.run()
			return nil
		},
	}
}

const (
	// The free space of a filling disk is halved after each fillStep, from mostFree to leastFree.
	mostFree, leastFree = 1 << 30, 8 << 20
	fillStep            = 200 * time.Millisecond
)

// FillingDisk shrinks the free space that the nodes measure until almost none is left. Unlike with
// FullDisk, writes still succeed, so the nodes can react.
func FillingDisk(who chooser) Fault {
	setFree := func(text string) Action {
		return each(func(_ context.Context, _ *Env, n *cluster.Node) error {
			path := n.FreeSpaceFile()
			return errors.Join(os.WriteFile(path+".new", []byte(text), 0o600), os.Rename(path+".new", path))
		})
	}
	return Fault{
		Name: "filling-disk", Choose: who,
		Inject: func(ctx context.Context, e *Env, nodes []*cluster.Node) (err error) {
			for free := mostFree; free >= leastFree && err == nil; free /= 2 {
				err = setFree(strconv.Itoa(free))(ctx, e, nodes)
				workload.Sleep(ctx, fillStep)
			}
			return err
		},
		Confirm: each(func(ctx context.Context, _ *Env, n *cluster.Node) error {
			s, err := n.Status(cluster.Authorized(ctx))
			if free := s.GetStorage().GetDiskFreeBytes(); err == nil && free != leastFree {
				err = fmt.Errorf("%s reports %d bytes of free space", n.ID(), free)
			}
			return err
		}),
		Heal: setFree(""),
	}
}
