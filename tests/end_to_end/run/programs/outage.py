"""Idle connections through a network outage.

    outage.py serve PORT
    outage.py call HOST PORT PROBES   the outage ends when the file `restored` exists
"""

import os, socket, sys, threading, time


def await_failure(connection, probes):
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (socket.TCP_KEEPIDLE, 1), (socket.TCP_KEEPINTVL, 1), (socket.TCP_KEEPCNT, probes):
        connection.setsockopt(socket.IPPROTO_TCP, option, value)
    try:
        connection.recv(1)
    except OSError as error:
        print(f"with keepalive: {error.strerror}", flush=True)


def echo(connection):
    while byte := connection.recv(1):
        connection.send(byte)
        if byte == b"\1":
            return await_failure(connection, 2)


def serve(port):
    listener = socket.create_server(("", int(port)))
    while True:
        threading.Thread(target=echo, args=listener.accept()[:1]).start()


def call(host, port, probes):
    no_keepalive, probed_by_server, probing = (socket.create_connection((host, port)) for _ in range(3))
    for connection, byte in (no_keepalive, b"\0"), (probed_by_server, b"\1"), (probing, b"\0"):
        assert connection.send(byte) and connection.recv(1) == byte
    print("all are idle", flush=True)
    await_failure(probing, int(probes))
    while not os.path.exists("restored"):
        time.sleep(0.1)
    no_keepalive.sendall(bytes(2000))
    print(f"without keepalive: {len(no_keepalive.recv(2000, socket.MSG_WAITALL))} bytes", flush=True)


{"serve": serve, "call": call}[sys.argv[1]](*sys.argv[2:])
