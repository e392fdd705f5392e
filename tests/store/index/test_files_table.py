"""The statements that run for every file are compiled only once."""

from __future__ import annotations

import sqlite3

from tests.store.samples import key, put


def test_statements_for_one_row_are_not_compiled_again(store):
    stored, rows, database = put(store, key("mod")), store.file_rows, store.file_rows._database
    compiled = []

    def authorize(_action, table, *_):  # SQLite calls this only while it compiles a statement.
        compiled.append(table)
        return sqlite3.SQLITE_OK

    def use_row():
        assert rows.get(stored.key) == stored
        assert rows.get(stored.key, in_module_cache=True) is None
        assert rows.update(stored.key, lambda row: row) == stored
        rows.update_fingerprints([(stored, stored)])
        rows.delete([stored])
        assert rows.get(stored.key) is None
        rows.put(stored)

    for run in (database.query, database.write):
        run(lambda connection: connection.set_authorizer(authorize))
    use_row()
    assert "files" in compiled
    compiled.clear()
    use_row()
    assert "files" not in compiled
