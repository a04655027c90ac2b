# This client of TestPoolsThroughGateway takes a URI. The type poolClient describes its output.
import contextlib
import logging
import os
import pathlib
import sys
import threading
import time

import psycopg
import psycopg_pool


@contextlib.contextmanager
def cancel_after_timeout(conn):
    """Sends a cancel request if the block outlasts the current timeout."""
    seconds = int(pathlib.Path("timeout").read_text())
    timer = threading.Timer(seconds, conn.cancel)
    if seconds > 0:
        timer.start()
    try:
        yield
    finally:
        timer.cancel()


def work(worker):
    while True:
        failure = "failed"
        try:
            with pool.connection() as conn, cancel_after_timeout(conn), conn.transaction():
                failure = "aborted"
                row = conn.execute("INSERT INTO commits DEFAULT VALUES RETURNING id").fetchone()
                time.sleep(0.1)
            outcome = f"committed {row[0]}"
        except psycopg.Error as error:
            outcome = f"{failure} {error!r}"
        os.write(1, f"{worker} {outcome}\n".encode())
        time.sleep(0.1)


logging.disable(logging.WARNING)  # The pool warns about each connection that it discards.
pool = psycopg_pool.ConnectionPool(sys.argv[1], open=True)
threading.Thread(target=work, args=(0,)).start()
work(1)
