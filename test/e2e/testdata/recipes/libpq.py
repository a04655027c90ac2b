# This client retries each line of its input until it commits, and then prints "ok".
import sys
import time

import psycopg2

conn = None
for sql in sys.stdin:
    while True:
        try:
            conn = conn or psycopg2.connect(sys.argv[1])
            conn.autocommit = True
            conn.cursor().execute(sql)
            break
        except psycopg2.Error as error:
            print(repr(error), flush=True)
            conn = None
            time.sleep(0.1)
    print("ok", flush=True)
