"""Writes in pipelines on one connection until standard input has data, and counts the acknowledged rows."""
import select
import sys

import psycopg

rows = 0
with psycopg.connect(sys.argv[1]) as conn:
    while not select.select([sys.stdin], [], [], 0.1)[0]:
        with conn.pipeline():
            for i in range(3):
                conn.execute("INSERT INTO writes VALUES (%s, %s)", (rows + i, "psycopg"))
        conn.commit()
        rows += 3
print("processed:", rows)
