"""Posts to HOST:PORT, on keep-alive and on new connections, until the file `stop` exists. Exits at the first failure."""
import http.client
import itertools
import os
import sys

keep_alive = http.client.HTTPConnection(sys.argv[1], timeout=60)
for number in itertools.count(1):
    for connection in keep_alive, http.client.HTTPConnection(sys.argv[1], timeout=60):
        connection.request("POST", "/", b"order")
        response = connection.getresponse()
        outcome = response.status, response.read()
        assert outcome == (200, b"5"), outcome
    if number % 20 == 0:
        print("served", flush=True)
    if os.path.exists("stop"):
        break
