"""Compares the CPU time of SQLAlchemy queries outside `once` under this tree's SDK and an earlier one.

usage: sqlalchemy_benchmark.py COMMIT [PAIRS]

PGHOST and PGUSER locate PostgreSQL. In each pair of processes, the two SDKs take turns.
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import kvonce
import sqlalchemy
from sqlalchemy import orm

SOURCE = Path(__file__).resolve().parents[1] / "src"
QUERIES_PER_ROUND = 200
ROUNDS_PER_PAIR = 15
WORKLOADS = ("driver SQL", "Core select", "ORM transaction")


class Base(orm.DeclarativeBase):
    pass


class Database(Base):
    __tablename__ = "pg_database"
    datname: orm.Mapped[str] = orm.mapped_column(primary_key=True)


def serve_rounds() -> None:
    """Run a round of the workload on each input line, and print its CPU time."""
    engine = sqlalchemy.create_engine("postgresql+psycopg://")
    inbox = kvonce.SqlInbox("postgres", "benchmark", table_prefix="kvonce_benchmark")
    with engine.connect() as connection:
        inbox.create_schema(connection)
        inbox.once(connection, "k", lambda _: None)  # Whatever a call installs must be part of the measurement.
        connection.rollback()
        workloads = build_workloads(connection)
        for line in sys.stdin:
            query = workloads[line.strip()]
            start = time.process_time()
            for _ in range(QUERIES_PER_ROUND):
                query()
            print(time.process_time() - start, flush=True)


def build_workloads(connection: sqlalchemy.Connection) -> dict[str, Callable[[], object]]:
    select = sqlalchemy.select(Database).where(Database.datname == "template1")

    def load_in_transaction() -> None:
        with orm.Session(connection.engine) as session, session.begin():
            session.get_one(Database, "template1")

    return {
        "driver SQL": lambda: connection.exec_driver_sql("SELECT 1").all(),
        "Core select": lambda: connection.execute(select).all(),
        "ORM transaction": load_in_transaction,
    }


def start_worker(source: Path | str) -> subprocess.Popen[str]:
    environment = {**os.environ, "PYTHONPATH": str(source), "PYTHONHASHSEED": "0"}
    command = [sys.executable, __file__, "--worker"]
    return subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def run_round(worker: subprocess.Popen[str], workload: str) -> float:
    assert worker.stdin is not None
    assert worker.stdout is not None
    print(workload, file=worker.stdin, flush=True)
    return float(worker.stdout.readline())


def compare(earlier: subprocess.Popen[str], current: subprocess.Popen[str], workload: str) -> float:
    workers = [earlier, current]
    for worker in workers:  # The first round fills the caches.
        run_round(worker, workload)
    ratios = []
    for _ in range(ROUNDS_PER_PAIR):
        workers.reverse()
        seconds = {worker: run_round(worker, workload) for worker in workers}
        ratios.append(seconds[current] / seconds[earlier])
    return statistics.median(ratios)


def main(commit: str, pairs: str = "12") -> None:
    ratios: dict[str, list[float]] = {workload: [] for workload in WORKLOADS}
    with tempfile.TemporaryDirectory() as earlier_source:
        archive = subprocess.check_output(["git", "archive", commit, "kvonce"], cwd=SOURCE)
        subprocess.run(["tar", "-x", "-C", earlier_source], input=archive, check=True)
        for _ in range(int(pairs)):  # Two processes of one program can differ by several percent.
            with start_worker(earlier_source) as earlier, start_worker(SOURCE) as current:
                for workload in WORKLOADS:
                    ratios[workload].append(compare(earlier, current, workload))
    for workload in WORKLOADS:
        low, median, high = statistics.quantiles(ratios[workload])
        print(f"{workload}: current / earlier = {median:.3f} (quartiles {low:.3f} to {high:.3f})")


if __name__ == "__main__":
    if sys.argv[1:] == ["--worker"]:
        serve_rounds()
    else:
        main(*sys.argv[1:])
