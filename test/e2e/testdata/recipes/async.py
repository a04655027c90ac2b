# This client retries each line of its input until it commits, and then prints "ok".
import asyncio
import socket
import sys

import asyncpg

# The test inserts the recipe here.


async def main():
    conn = None
    while sql := await asyncio.to_thread(sys.stdin.readline):
        while True:
            try:
                conn = conn or await connect()
                await conn.execute(sql)
                break
            except Exception as error:
                print(repr(error), flush=True)
                conn = None
                await asyncio.sleep(0.1)
        print("ok", flush=True)


asyncio.run(main())
