package lint

import (
	"slices"
	"testing"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

const (
	architecture   = "docs/internals/architecture.md"
	changingPage   = "docs/internals/changing.md"
	ciPage         = ".ci/README.md"
	internalDesign = "internal/DESIGN.md"
	nodeDesign     = "internal/server/node/DESIGN.md"
)

// pagesBesideCode are outside docs/, but follow the rules of the manual.
var pagesBesideCode = []string{
	"bench/README.md",
	"broker/kvkafka/DESIGN.md",
	"broker/kvservicebus/README.md",
	"broker/kvsmq/README.md",
	"client/consume/DESIGN.md",
	"internal/backup/DESIGN.md",
	"internal/replica/archive/DESIGN.md",
	"internal/server/cluster/DESIGN.md",
	"internal/server/datadir/DESIGN.md",
	ciPage,
	internalDesign,
	nodeDesign,
}

// checkedPages returns the pages of the manual, those beside the code, and the given ones.
func checkedPages(t *testing.T, others ...string) []string {
	return slices.Concat(doctest.Pages(t), pagesBesideCode, others)
}
