"""Runs each line of standard input with the named driver, and prints its first value or its SQLSTATE."""
import asyncio
import sys

driver, url = sys.argv[1:]
if driver == "asyncpg":
    import asyncpg

    run = asyncio.new_event_loop().run_until_complete
    conn = run(asyncpg.connect(url))

    def fetch(sql):
        return run(conn.fetchval(sql))
else:
    import psycopg

    conn = psycopg.connect(url, autocommit=True)

    def fetch(sql):
        cursor = conn.execute(sql)
        return cursor.fetchone()[0] if cursor.description else None

for line in sys.stdin:
    try:
        value = fetch(line.strip())
        print("" if value is None else value, flush=True)
    except Exception as error:
        print("SQLSTATE", getattr(error, "sqlstate", None) or repr(error), flush=True)
