package sqldb

import "context"

const (
	createdOnWorker = "cannot create the tables on a Citus worker node, because the other nodes would not share them; " +
		"connect to the coordinator"
	foundOnWorker = "the tables are local to this Citus worker node, so programs that connect to other nodes " +
		"can repeat messages or miss events; move the rows to the coordinator's tables, and connect there"
)

// HasCitus reports whether the database has the Citus extension.
func (d DB) HasCitus(ctx context.Context, t Tables) (found bool, err error) {
	if d.Dialect == Postgres {
		err = d.check(ctx, "cannot check for Citus", t.Statements["has_citus"], &found)
	}
	return found, err
}

// isLocalToWorker reports whether only one of Citus's worker nodes has the tables, or would have them.
func (d DB) isLocalToWorker(ctx context.Context, t Tables) (local bool, err error) {
	citus, err := d.HasCitus(ctx, t)
	if citus {
		err = d.check(ctx, "cannot read Citus's metadata", t.Statements["local_to_worker"], &local)
	}
	return local, err
}
