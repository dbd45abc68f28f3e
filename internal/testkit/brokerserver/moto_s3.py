"""Serves moto's S3 API on a loopback port, with corrections for concurrent clients.

moto's buckets are not thread-safe. It also reports that every multipart upload began in 2010, so a
correct client would remove a running upload as abandoned.
"""

import io
import logging
import sys
import threading
import time

from moto.s3 import models, responses
from moto.server import create_backend_app
from werkzeug.exceptions import ClientDisconnected
from werkzeug.serving import run_simple
from werkzeug.wsgi import get_input_stream

app = create_backend_app("s3")
lock = threading.Lock()
init_upload = models.FakeMultipart.__init__


def serialized_app(environ, start_response):
    """Receives the body first, so that a slow client does not hold the lock."""
    try:
        environ["wsgi.input"] = io.BytesIO(get_input_stream(environ).read())
    except ClientDisconnected as error:
        return error(environ, start_response)
    with lock:
        return app(environ, start_response)


def init_upload_with_time(upload, *args, **options):
    init_upload(upload, *args, **options)
    upload.initiated = time.strftime("%Y-%m-%dT%H:%M:%S.000Z", time.gmtime())


models.FakeMultipart.__init__ = init_upload_with_time
responses.S3_ALL_MULTIPARTS = responses.S3_ALL_MULTIPARTS.replace("2010-11-10T20:48:33.000Z", "{{ upload.initiated }}")
logging.getLogger("werkzeug").setLevel(logging.WARNING)

run_simple("127.0.0.1", int(sys.argv[1]), serialized_app, threaded=True)
