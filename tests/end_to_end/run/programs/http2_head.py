"""An HTTP/2 server that closes its connection right after a response's headers (`serve`), and its client (`call HOST`)."""

import socket
import sys
import threading

PORT = 7002
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
HEADERS, RST_STREAM, SETTINGS = 1, 3, 4
END_STREAM = ACK = 1
END_HEADERS = 4
# Indexes of HPACK's static table.
STATUS_200 = b"\x88"
GET_ROOT = b"\x82\x86\x84"


def frame(kind, flags, stream, payload=b""):
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload


def frames(reader):
    while len(header := reader.read(9)) == 9:
        yield header[3], int.from_bytes(header[5:], "big"), reader.read(int.from_bytes(header[:3], "big"))


def respond(connection):
    with connection, connection.makefile("rb") as reader:
        reader.read(len(PREFACE))
        connection.sendall(frame(SETTINGS, 0, 0) + frame(SETTINGS, ACK, 0))
        for kind, stream, _ in frames(reader):
            if kind == HEADERS:
                connection.sendall(frame(HEADERS, END_HEADERS, stream, STATUS_200))
                connection.shutdown(socket.SHUT_WR)
                reader.read()


def call(host):
    with socket.create_connection((host, PORT)) as connection, connection.makefile("rb") as reader:
        request = GET_ROOT + bytes([1, len(host)]) + host.encode()
        connection.sendall(PREFACE + frame(SETTINGS, 0, 0) + frame(HEADERS, END_STREAM | END_HEADERS, 1, request))
        for kind, _, payload in frames(reader):
            if kind in (HEADERS, RST_STREAM):
                return "200" if kind == HEADERS and payload.startswith(STATUS_200) else f"{kind} {payload}"


if sys.argv[1] == "serve":
    listener = socket.create_server(("", PORT))
    while True:
        threading.Thread(target=respond, args=[listener.accept()[0]]).start()
print(*{call(sys.argv[2]) for _ in range(30)})
