"""Runs one libpq client for each argument NAME|WORKLOAD|CONNINFO, and prints the outcome of every transaction.

The clients have no timeouts except those of their connection strings. They reconnect after an error.
"""
import itertools
import os
import sys
import threading
import time

import psycopg2


def log(*words):
    now = time.time_ns()
    clock = time.strftime("%H:%M:%S", time.gmtime(now // 10**9)) + ".%03d" % (now // 10**6 % 1000)
    try:
        os.write(1, (" ".join(map(str, (clock, now, *words))) + "\n").encode())
    except BrokenPipeError:  # The test has ended.
        os._exit(0)


def run_client(index, name, workload, conninfo):
    conn = None
    for number in itertools.count(index * 10**9):
        try:
            if conn is None:
                conn = psycopg2.connect(conninfo, application_name=name)
                conn.autocommit = workload == "insert"
                log(name, "connected", conn.info.host)
            cursor = conn.cursor()
            if workload == "query":
                cursor.execute("SELECT pg_sleep(0.2)")
            elif workload == "lock":
                cursor.execute("UPDATE libpq_account SET v = v + 1 WHERE n = %s", (index,))
                time.sleep(0.2)
            cursor.execute("INSERT INTO libpq_set VALUES (%s)", (number,))
            conn.commit()
            log(name, "committed", number)
        except psycopg2.Error as error:
            log(name, "failed", *str(error).split())
            if conn is not None:
                conn.close()
            conn = None
        if conn is None or workload == "insert":
            time.sleep(0.1)


for index, argument in enumerate(sys.argv[1:]):
    threading.Thread(target=run_client, args=(index, *argument.split("|", 2))).start()
