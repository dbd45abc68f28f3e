"""Lets pickle find a class or function in the module where an earlier release had it."""

import sys
from importlib import import_module

# The package imports these anyway. An optional module has a forwarding file, such as _amqp.py.
_MOVED_MODULES = {
    "_async_session": "_store.async_session",
    "_async_watch": "_store.async_watch",
    "_consumer_cluster": "_consumer.cluster",
    "_consumer_database": "_consumer.database",
    "_consumer_loop": "_consumer.loop",
    "_consumer_sql": "_consumer.sql",
    "_lease": "_inbox.lease",
    "_lock_queue": "_store.lock_queue",
    "_message": "_inbox.message",
    "_outbox_rows": "_outbox.rows",
    "_session": "_store.session",
    "_session_flows": "_store.session_flows",
    "_sql_session": "_sql.session",
    "_sync_watch": "_store.sync_watch",
    "_watch": "_store.watch",
}
# The former module of each of these classes is now the package that contains it.
_MOVED_CLASSES = (
    "_consumer.base.Consumer",
    "_consumer.base.ConsumerOptions",
    "_consumer.job.History",
    "_outbox.outbox.SqlOutbox",
    "_sql.inbox.SqlInbox",
)


def add_former_names() -> None:
    for former, current in _MOVED_MODULES.items():
        sys.modules[f"{__package__}.{former}"] = import_module(f".{current}", __package__)
    for path in _MOVED_CLASSES:
        package, module, name = path.split(".")
        moved = getattr(import_module(f".{package}.{module}", __package__), name)
        setattr(import_module(f".{package}", __package__), name, moved)
