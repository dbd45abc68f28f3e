package sqldb

import (
	"context"
	"log/slog"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/client/consume"
)

// Tables describes the tables of an inbox or an outbox.
type Tables struct {
	Names
	Suffixes   []string // of all tables but "_schema", which holds the version
	Version    int
	Statements map[string]string
}

func (t Tables) statement(name, suffix string) string {
	return strings.ReplaceAll(t.Statements[name], "{table}", t.Prefix+suffix)
}

// HasTables reports whether the schema is complete. Its version is written last.
func (d DB) HasTables(ctx context.Context, t Tables) bool {
	isMissing := func(suffix string) bool {
		var found int
		return d.check(ctx, "", t.statement("check_exists", suffix), &found) != nil || found == 0
	}
	return d.checkVersion(ctx, t.Statements, t.qualifiedPrefix(), t.Version) == nil &&
		!isMissing("_schema") && !slices.ContainsFunc(t.Suffixes, isMissing)
}

// CheckTables checks the schema's version, and that each table is writable and durable. Unsafe
// settings cause only a warning, because they are a reasonable choice for tests.
func (d DB) CheckTables(ctx context.Context, t Tables, logger *slog.Logger) error {
	if err := d.checkVersion(ctx, t.Statements, t.qualifiedPrefix(), t.Version); err != nil {
		return d.explainIfElsewhere(ctx, t, err)
	}
	for _, suffix := range t.Suffixes {
		if err := d.checkTable(ctx, t, suffix); err != nil {
			return err
		}
	}
	if local, _ := d.AskCitus(ctx, t, "local_to_worker"); local {
		logger.Warn(foundOnWorker, "prefix", t.Prefix)
	}
	var remedy string
	if d.check(ctx, "", t.Statements["check_durability"], &remedy) == nil && remedy != "" {
		logger.Warn("a crash can lose committed messages, because the database does not sync each commit; set " + remedy)
	}
	return nil
}

// explainIfElsewhere replaces err if the tables are in another schema. Creating them again, as err
// advises, would make a consumer forget its keys.
func (d DB) explainIfElsewhere(ctx context.Context, t Tables, err error) error {
	var found int
	if d.Dialect == SQLite || d.IsTransient(err) || d.check(ctx, "", t.Statements["check_found"], &found) != nil || found > 0 {
		return err
	}
	schemas := d.foundElsewhere(ctx, t)
	if schemas == "" {
		return err
	}
	return &consume.Error{Op: d.Op, Code: consume.CodeInvalidOption, Outcome: consume.NotApplied,
		Message: "table " + t.qualifiedPrefix() + "_schema is missing, but the tables exist in schema " + schemas +
			"; name their schema with WithSchema, or call CreateSchema only if you need separate, empty tables"}
}

// WarnIfElsewhere logs a warning if creating the tables would duplicate those of another schema.
// That is not an error, because each tenant can have its own tables.
func (d DB) WarnIfElsewhere(ctx context.Context, t Tables, logger *slog.Logger) {
	if schemas := d.foundElsewhere(ctx, t); schemas != "" {
		logger.Warn("creating empty " + t.qualifiedPrefix() + " tables, although they exist in schema " + schemas +
			"; unless you need separate tables, as for a tenant, name that schema with WithSchema")
	}
}

// foundElsewhere returns "" after an error, because it only improves a message.
func (d DB) foundElsewhere(ctx context.Context, t Tables) (schemas string) {
	if d.Dialect != SQLite {
		_ = d.check(ctx, "", t.Statements["found_elsewhere"], &schemas)
	}
	return schemas
}

func (d DB) checkTable(ctx context.Context, t Tables, suffix string) error {
	table := "table " + t.qualifiedPrefix() + suffix
	for _, name := range []string{"check_insert", "check_update", "check_delete"} {
		problem := table + " must exist and allow SELECT, INSERT, UPDATE and DELETE"
		if err := d.check(ctx, problem, t.statement(name, suffix)); err != nil {
			return err
		}
	}
	for _, c := range []struct{ name, problem string }{
		{"check_unique", "must have the column id as its primary key"},
		{"check_engine", "must be transactional and durable: use InnoDB, a logged table or a journal on disk"},
	} {
		if t.Statements[c.name] == "" { // Only the inbox has check_unique.
			continue
		}
		var found int
		if err := d.check(ctx, "cannot check "+table, t.statement(c.name, suffix), &found); err != nil {
			return err
		}
		if found == 0 {
			return &consume.Error{Op: d.Op, Code: consume.CodeInvalidOption, Outcome: consume.NotApplied,
				Message: table + " " + c.problem}
		}
	}
	return nil
}
