# This client of TestPoolsThroughGateway takes a URI, and optionally the word "validating". The type poolClient
# describes its output.
import contextlib
import logging
import os
import pathlib
import sys
import threading
import time

import psycopg
import psycopg_pool


class ValidatingPool(psycopg_pool.ConnectionPool):
    """This pool validates like check=ConnectionPool.check_connection, which Debian 12's version 3.1 does not have."""

    def getconn(self, timeout=None):
        while True:
            conn = super().getconn(timeout)
            try:
                conn.autocommit = True
                conn.execute("")
                conn.autocommit = False
                return conn
            except psycopg.Error:
                self.putconn(conn)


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
pool_class = ValidatingPool if "validating" in sys.argv else psycopg_pool.ConnectionPool
pool = pool_class(sys.argv[1], open=True)
threading.Thread(target=work, args=(0,)).start()
work(1)
