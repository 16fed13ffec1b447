"""Keeps what a reload must not break, until the file `stop` exists. Exits at the first failure.

`serve`: echoes TCP and UDP on port 7000. `tcp HOST`: one connection to that. `sql HOST`: one PostgreSQL session.
`names HOST…`: new connections to addresses that were resolved once, and UDP, DNS and the Workload API.
"""
import os
import socket
import socketserver
import subprocess
import sys
import threading
import time


def rounds():
    while not os.path.exists("stop"):
        yield
        print("served", flush=True)
        time.sleep(0.05)


def serve():
    def echo(connection, *_):
        while data := connection.recv(100):
            connection.sendall(data)

    udp = socketserver.UDPServer(("", 7000), lambda request, client, _: request[1].sendto(request[0], client))
    threading.Thread(target=udp.serve_forever).start()
    socketserver.ThreadingTCPServer(("", 7000), echo).serve_forever()


def ping(connection):
    connection.sendall(b"\0")
    assert connection.recv(1) == b"\0"


def tcp(host):
    connection = socket.create_connection((host, 7000))
    for _ in rounds():
        ping(connection)


def sql(host):
    psql = subprocess.Popen(["psql", "-h", host, "-U", "postgres", "-qtA"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
    psql.stdin.write(b"begin; create temporary table own as select 42;\n")
    for _ in rounds():
        psql.stdin.write(b"table own;\n")
        assert psql.stdout.readline() == b"42\n"


def names(*hosts):
    addresses = [socket.gethostbyname(host) for host in hosts]
    udp = socket.socket(type=socket.SOCK_DGRAM)
    udp.connect((addresses[0], 7000))
    udp.settimeout(1)
    for _ in rounds():
        assert socket.gethostbyname(hosts[0]) == addresses[0]
        for address in addresses:
            ping(socket.create_connection((address, 7000)))
        api = socket.socket(socket.AF_UNIX)
        api.connect(os.environ["SPIFFE_ENDPOINT_SOCKET"].removeprefix("unix://"))
        assert api.recv(1), "the server begins with its SETTINGS"
        while True:
            try:
                ping(udp)
                break
            except TimeoutError:
                pass  # a datagram in flight may be lost


{"serve": serve, "tcp": tcp, "sql": sql, "names": names}[sys.argv[1]](*sys.argv[2:])
