"""The programs of the game day's shop.

service NAME [CALLEE...]   calls each callee for each request. The file NAME.status lists the statuses for the attempts of a request.
clients                    sends four requests a second to the gateway, and verifies its certificate.
webhook                    prints each alert as a line of JSON.
"""

import collections
import http.server
import itertools
import json
import os
import pathlib
import socket
import ssl
import sys
import threading
import time
import urllib.request

role, *arguments = sys.argv[1:]
attempts = collections.defaultdict(itertools.count)


def call(callee):
    if callee != "redis":
        urllib.request.urlopen(f"http://{callee}:8080/", timeout=20).close()
        return
    with socket.create_connection(("redis", 6379), timeout=20) as redis:
        redis.sendall(b"INCR visits\r\n")
        if not redis.recv(100).startswith(b":"):
            raise ConnectionError("no reply from Redis")


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        name, *callees = arguments
        try:
            for callee in callees:
                call(callee)
            fault = pathlib.Path(f"{name}.status")
            statuses = fault.exists() and fault.read_text().split() or [200]
            attempt = next(attempts[self.headers["x-request-id"]])
            self.respond(int(statuses[attempt % len(statuses)]))
        except OSError:
            self.respond(500)

    def do_POST(self):
        for alert in json.loads(self.rfile.read(int(self.headers["content-length"])))["alerts"]:
            # One write, on a line of its own: other threads print alerts and tracebacks to the same log.
            os.write(sys.stdout.fileno(), f"\n{json.dumps(alert)}\n".encode())
        self.respond(200)

    def respond(self, status):
        self.send_response_only(status)
        self.send_header("content-length", "0")
        self.end_headers()


def visit():
    try:
        context = ssl.create_default_context(cafile="shop.crt")
        urllib.request.urlopen("https://10.0.0.4:8443/", timeout=20, context=context).close()
        print("served", flush=True)
    except OSError as error:
        print(error, flush=True)


while role == "clients":
    threading.Thread(target=visit).start()
    time.sleep(0.25)
http.server.ThreadingHTTPServer.request_queue_size = 128
http.server.ThreadingHTTPServer(("", 5001 if role == "webhook" else 8080), Handler).serve_forever()
