"""Users post on keep-alive connections, with pauses of up to three seconds. A failure prints a traceback.

They reach the gateway through a relay, which adds a round trip of 200 ms. Like a load balancer, the relay sends each new
connection to the port in the file `port`.
"""
import contextlib
import http.client
import pathlib
import random
import socket
import threading
import time

DELAY = 0.1
USERS = 60


def background(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def forward(source, destination):
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            time.sleep(DELAY)
            destination.sendall(data)
    time.sleep(DELAY)
    with contextlib.suppress(OSError):
        destination.shutdown(socket.SHUT_WR)


def post(address):
    connection = http.client.HTTPConnection(*address, timeout=60)
    while True:
        time.sleep(random.uniform(0, 3))
        connection.request("POST", "/", b"order")
        response = connection.getresponse()
        outcome = response.status, response.read()
        assert outcome == (200, b"5"), outcome
        print("served", flush=True)


relay = socket.create_server(("127.0.0.1", 0), backlog=USERS)
for _ in range(USERS):
    background(post, relay.getsockname())
while True:
    user, _ = relay.accept()
    gateway = socket.create_connection(("127.0.0.1", int(pathlib.Path("port").read_text())))
    background(forward, user, gateway)
    background(forward, gateway, user)
