"""The guess whether a statement writes."""

import pytest
from kvonce._sql.write_statement import is_write


@pytest.mark.parametrize(
    ("dialect", "statement"),
    [
        ("postgresql", "insert into t values (1)"),
        ("postgresql", "-- it's tagged\n/* twice */ UPDATE t SET n = 1"),
        ("postgresql", "SET LOCAL lock_timeout = 1; DELETE FROM t"),
        ("postgresql", "WITH gone AS (DELETE FROM t RETURNING n) SELECT n FROM gone"),
        ("postgresql", "WITH one AS (SELECT '\\') UPDATE \"t\" SET s = ''"),
        ("postgresql", "DO $$ BEGIN PERFORM credit(); END $$"),
        ("mysql", "# it's tagged\nREPLACE INTO t VALUES (1)"),
        ("mysql", "CALL credit(1)"),
        ("sqlite", "CREATE TABLE t (n integer)"),
    ],
)
def test_writes(dialect, statement):
    assert is_write(statement, dialect)


@pytest.mark.parametrize(
    ("dialect", "statement"),
    [
        ("postgresql", ""),
        ("postgresql", "(SELECT n FROM t WHERE n IN ($1, $2) FOR UPDATE) -- ; DELETE FROM t"),
        ("postgresql", "SELECT '; DELETE FROM t', E'\\'; DELETE FROM t', $x$; DELETE FROM t$x$"),
        ("postgresql", "WITH one AS (SELECT (replace(s, 'a', 'b')) FROM t) SELECT * FROM one FOR UPDATE OF t"),
        ("postgresql", "SET search_path = tenant"),
        ("mysql", "SELECT 'it\\'s; DELETE FROM t'"),
        ("mysql", "DO RELEASE_LOCK('a')"),
        ("sqlite", "ROLLBACK TO SAVEPOINT one"),
    ],
)
def test_other_statements(dialect, statement):
    assert not is_write(statement, dialect)
