"""Sends variants of a ClientHello, and prints who has responded to each: `tls`, the `application`, or nobody.

odd_hellos.py serve PORT
odd_hellos.py regular|odd PORT SERVER_NAME
"""

import socket
import socketserver
import sys
from concurrent.futures import ThreadPoolExecutor


def vector(length_bytes, content):
    return len(content).to_bytes(length_bytes, "big") + content


def hello(name, record=b"\3\1", version=b"\3\3", suites=b"\x13\1", compression=b"\0", after=b"", changed=None):
    extensions = {
        0: vector(2, b"\0" + vector(2, name)),
        10: vector(2, b"\0\x1d"),
        13: vector(2, b"\4\3"),
        43: vector(1, b"\3\4"),
        51: vector(2, b"\0\x1d" + vector(2, b"\x09" * 32)),
    } | (changed or {})
    encoded = b"".join(kind.to_bytes(2, "big") + vector(2, content) for kind, content in extensions.items())
    body = version + bytes(32) + vector(1, b"") + vector(2, suites) + vector(1, compression) + vector(2, encoded)
    return b"\x16" + record + vector(2, b"\1" + vector(3, body) + after)


def odd(name):
    for version in [b"\xfe\xfd", b"\xfe\xff", b"\0\2", b"\2\0", b"\3\0", b"\3\4", b"\3\xff"]:
        yield f"record {version}", hello(name, record=version)
        yield f"version {version}", hello(name, version=version)
        yield f"supported {version}", hello(name, changed={43: vector(1, version)})
    yield "no suites", hello(name, suites=b"")
    yield "compression", hello(name, compression=b"\1")
    yield "no compression", hello(name, compression=b"")
    yield "after", hello(name, after=b"\0\0\0\0")
    yield "padded", hello(name, changed={21: bytes(15000)})
    first = b"\0" + vector(2, name)
    for label, names in [("two names", first * 2), ("other type", first + b"\1\0\1a"), ("dot", b"\0" + vector(2, name + b"."))]:
        yield label, hello(name, changed={0: vector(2, names)})
    for kind in [*range(1, 62), 13172, 17513, 17613, 30032, 0xFE0D, 0xFF01, 0xFFA5]:
        for content in [b"", b"\0", b"\0\0", b"\1\1", b"\0\2\1a"]:
            yield f"extension {kind} {content}", hello(name, changed={kind: content})


def outcome(port, start):
    with socket.create_connection(("127.0.0.1", port), timeout=5) as connection:
        try:
            connection.sendall(start)
            response = connection.recv(16)
        except OSError:
            return "nobody"
    return "application" if response == b"application" else "tls" if response else "nobody"


class Application(socketserver.BaseRequestHandler):
    def handle(self):
        if self.request.recv(1 << 16):
            self.request.sendall(b"application")


mode, port = sys.argv[1], int(sys.argv[2])
if mode == "serve":
    socketserver.ThreadingTCPServer(("127.0.0.1", port), Application).serve_forever()
elif mode == "regular":
    print(outcome(port, hello(sys.argv[3].encode())))
else:
    labels, starts = zip(*odd(sys.argv[3].encode()))
    for label, result in zip(labels, ThreadPoolExecutor(4).map(lambda start: outcome(port, start), starts)):
        if result != "tls":
            print(f"{label}: {result}")
