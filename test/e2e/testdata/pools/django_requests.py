# This client of TestPoolsThroughGateway takes a URI, and uses Django's persistent connections. The type poolClient
# describes its output.
import os
import sys
import threading
import time
import urllib.parse

from django import db
from django.conf import settings
from django.core import signals
from django.db import transaction


def work(worker):
    while True:
        failure = "failed"
        signals.request_started.send(None)
        try:
            with transaction.atomic(), db.connection.cursor() as cursor:
                cursor.execute("INSERT INTO commits DEFAULT VALUES RETURNING id")  # The driver sends BEGIN only now.
                failure = "aborted"
                row = cursor.fetchone()
                time.sleep(0.1)
            outcome = f"committed {row[0]}"
        except db.Error as error:
            outcome = f"{failure} {error!r}"
        signals.request_finished.send(None)  # Django discards a broken connection here.
        os.write(1, f"{worker} {outcome}\n".encode())
        time.sleep(0.1)


uri = urllib.parse.urlparse(sys.argv[1])
settings.configure(DATABASES={"default": {
    "ENGINE": "django.db.backends.postgresql", "HOST": uri.hostname, "PORT": uri.port, "NAME": uri.path[1:],
    "CONN_MAX_AGE": None,
}})
threading.Thread(target=work, args=(0,)).start()
work(1)
