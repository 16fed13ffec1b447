"""A server and a client that print what each side has seen of a series of exchanges.

    transparency.py serve               on the ports 7001 (TCP) and 7002 (HTTP), and by UDP on 7003
    transparency.py call HOST CASE...   prints one line for each case
"""

import http.client
import os
import queue
import re
import socket
import struct
import sys
import threading
import time

TCP, HTTP, UDP, CLOSED, UNDECLARED = 7001, 7002, 7003, 7004, 7005
# More than the socket buffers hold.
EARLY_BYTES = 16 << 20
# What proxies add to a message of HTTP.
ADDED = re.compile(rb"^(x-|date:|connection:)[^\n]*\n", re.IGNORECASE | re.MULTILINE)
seen_by_server = queue.Queue()


def read_to_eof(connection):
    """The bytes that arrive, and then EOF or the name of the error."""
    data = b""
    try:
        while chunk := connection.recv(65536):
            data += chunk
        return data, "EOF"
    except OSError as error:
        return data, type(error).__name__


def read_until(connection, end):
    data = b""
    while not data.endswith(end) and (byte := connection.recv(1)):
        data += byte
    return data


def head(connection):
    first, *headers = ADDED.sub(b"", read_until(connection, (b"\n\r\n", b"\n\n"))).splitlines()
    return first, sorted(headers)


def reset(connection):
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()


def serve_tcp(connection):
    match read_until(connection, b"\n"):
        case b"report\n":
            connection.sendall(repr(seen_by_server.get(timeout=30)).encode())
        case b"address\n":
            connection.sendall(f"{connection.getpeername()[0]} to {connection.getsockname()}".encode())
        case b"abort\n":
            connection.sendall(b"half")
            connection.recv(1)
            reset(connection)
        case b"listen\n":
            connection.sendall(b"!")
            seen_by_server.put(read_to_eof(connection))
        case b"count\n":
            data, end = read_to_eof(connection)
            time.sleep(0.3)
            connection.sendall(f"{len(data)} bytes, {end}".encode())


def serve_http(connection):
    while connection.recv(1, socket.MSG_PEEK):
        request = head(connection)
        if b"/upgrade" in request[0]:
            connection.sendall(b"HTTP/1.1 101 Go Ahead\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\r\n")
            return serve_tcp(connection)
        if request[0].startswith(b"CONNECT"):
            return connection.sendall(b"HTTP/1.1 200 Established\r\n\r\n")
        if b"/hints" in request[0]:
            connection.sendall(b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n")
        if b"/early" in request[0]:
            connection.sendall(b"HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\n\r\n")
            left = EARLY_BYTES
            while left and (chunk := connection.recv(min(left, 65536))):
                left -= len(chunk)
            seen_by_server.put(left)
            continue
        if b"/websocket-only" in request[0]:
            return connection.sendall(b"HTTP/1.1 426 No\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nContent-Length: 0\r\n\r\n")
        if b"/crash" in request[0]:
            return
        if b"/head-only" in request[0]:
            return connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n")
        if b"/padded" in request[0]:
            return connection.sendall(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2  \r\nhi\r\n0 \r\n\r\n")
        if b"/unchanged" in request[0]:
            return connection.sendall(b"HTTP/1.1 304 Not Modified\r\nContent-Length: 7\r\n\r\n")
        if b"/too-large" in request[0]:
            return connection.sendall(b"HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n")
        if b"/upload" in request[0]:
            connection.sendall(b"HTTP/1.1 100 Go On\r\n\r\n")
            request = request, read_until(connection, b"!")
        time.sleep(0.3)
        body = repr(request).encode() + b"\n"
        connection.sendall(b"HTTP/1.1 200 Fine\r\nETag: 1\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))


def serve():
    def one(handle, connection):
        with connection:
            handle(connection)

    def accept(port, handle):
        listener = socket.create_server(("", port))
        while True:
            threading.Thread(target=one, args=(handle, listener.accept()[0]), daemon=True).start()

    datagrams = socket.socket(type=socket.SOCK_DGRAM)
    datagrams.bind(("", UDP))
    for arguments in (TCP, serve_tcp), (HTTP, serve_http):
        threading.Thread(target=accept, args=arguments, daemon=True).start()
    while True:
        data, client = datagrams.recvfrom(65536)
        if data != b"another port":
            datagrams.sendto(data, client)
            continue
        with socket.socket(type=socket.SOCK_DGRAM) as transfer:
            transfer.settimeout(30)
            transfer.sendto(b"block", client)
            transfer.sendto(b"same port: %r" % (transfer.recvfrom(65536)[1] == client), client)


def send(host, port, data):
    connection = socket.create_connection((host, port), 30)
    connection.sendall(data)
    return connection


def abort(connection):
    data = connection.recv(4, socket.MSG_WAITALL)
    connection.sendall(b"!")
    return data, read_to_eof(connection)


def request(host, target, headers=b""):
    return send(host, HTTP, b"GET %s HTTP/1.1\r\nHOST: www.example\r\n%s\r\n" % (target, headers))


def response(connection):
    return head(connection), read_until(connection, b"\n")


class Cases:
    def addresses(host):
        return read_to_eof(send(host, TCP, b"address\n"))

    def bound_source(host):
        with socket.socket() as connection:
            connection.settimeout(30)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
            connection.bind(("10.0.0.2", 0))
            connection.connect((host, TCP))
            connection.sendall(b"address\n")
            return read_to_eof(connection)

    def server_resets(host):
        return abort(send(host, TCP, b"abort\n"))

    def client_resets(host):
        connection = send(host, TCP, b"listen\n")
        connection.recv(1)
        reset(connection)
        return read_to_eof(send(host, TCP, b"report\n"))

    def client_closes(host):
        with send(host, TCP, b"listen\n") as connection:
            connection.recv(1)
            connection.sendall(b"last words")
        return read_to_eof(send(host, TCP, b"report\n"))

    def half_close(host):
        connection = send(host, TCP, b"count\n" + bytes(1 << 20))
        connection.shutdown(socket.SHUT_WR)
        return read_to_eof(connection)

    def refused(host):
        def error(port):
            with socket.socket() as connection:
                return os.strerror(connection.connect_ex((host, port)))

        return error(CLOSED), error(UNDECLARED)

    def header_case(host):
        return response(request(host, b'/?q={"a":"<b>"}', b"SOAPAction: order\r\nProxy-Authorization: Basic YQ==\r\n"))

    def paths(host):
        return [response(request(host, path)) for path in (b"//bucket/a/../%7Ekey?sig=1", b"/a|b\\c")]

    def early_response(host):
        upload = b"POST /early HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s" % (EARLY_BYTES, bytes(EARLY_BYTES))
        connection = send(host, HTTP, upload)
        accepted = head(connection)
        connection.sendall(b"GET /next HTTP/1.1\r\nHost: a\r\n\r\n")
        return accepted, response(connection), read_to_eof(send(host, TCP, b"report\n"))

    def missing_body(host):
        return {head(request(host, b"/head-only"))[0] for _ in range(50)}

    def padded_chunk_size(host):
        client = http.client.HTTPConnection(host, HTTP, timeout=30)
        client.request("GET", "/padded")
        return client.getresponse().read()

    def not_modified(host):
        return head(request(host, b"/unchanged"))

    def expect_continue(host):
        def put(path):
            return send(host, HTTP, b"PUT %s HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n" % path)

        accepted = put(b"/upload")
        interim = head(accepted)
        accepted.sendall(b"a!")
        return interim, response(accepted), head(put(b"/too-large"))

    def post_without_length(host):
        return response(send(host, HTTP, b"POST / HTTP/1.1\r\nHost: a\r\n\r\n"))

    def invalid_hosts(host):
        headers = b"", b"Host: \r\n", b"Host: /var/run/docker.sock\r\n"
        return [response(send(host, HTTP, b"GET / HTTP/1.1\r\n%s\r\n" % header))[0][0] for header in headers]

    def latin1(host):
        return response(request(host, b"/?name=J\xfcrgen"))

    def options(host):
        return response(send(host, HTTP, b"OPTIONS * HTTP/1.1\r\nHost: www.example\r\n\r\n"))

    def early_hints(host):
        connection = request(host, b"/hints")
        return head(connection), response(connection)

    def half_closed_request(host):
        connection = request(host, b"/", b"Connection: close\r\n")
        connection.shutdown(socket.SHUT_WR)
        return response(connection)

    def upgrade_required(host):
        return head(request(host, b"/websocket-only"))

    def tunnels(host):
        """The statuses of a CONNECT to a forward proxy, and of one to Go's net/rpc."""
        starts = b"CONNECT db:443 HTTP/1.1\r\nHost: db:443\r\n\r\n", b"CONNECT /_goRPC_ HTTP/1.0\n\n"
        return [head(send(host, HTTP, start))[0].split()[1] for start in starts]

    def bare_lf(host):
        return response(send(host, HTTP, b"GET / HTTP/1.1\nHost: a\n\n"))

    def tftp(host):
        with socket.socket(type=socket.SOCK_DGRAM) as udp:
            udp.settimeout(30)
            udp.sendto(b"another port", (host, UDP))
            block, transfer = udp.recvfrom(65536)
            udp.sendto(b"ack", transfer)
            return block, udp.recv(65536)

    def upgrade(host):
        connection = request(host, b"/upgrade", b"Connection: Upgrade\r\nUpgrade: SPDY/3.1\r\n")
        switched = head(connection)
        connection.sendall(b"abort\n")
        return switched, abort(connection)

    def http_10_upgrade(host):
        connection = send(host, HTTP, b"GET /upgrade HTTP/1.0\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\r\n")
        switched = head(connection)
        connection.sendall(b"abort\n")
        return switched, abort(connection)

    def held_upgrade(host):
        connection = request(host, b"/%61dmin/../upgrade", b"Connection: Upgrade\r\nUpgrade: SPDY/3.1\r\n")
        connection.settimeout(None)
        if b"101" in head(connection)[0]:
            print("the stream is open", flush=True)
        return read_to_eof(connection)

    def unreachable(_):
        """No network has a route to the first address, and no host has the second."""
        errors = []
        for address in "192.0.2.1", "10.0.0.99":
            try:
                socket.create_connection((address, TCP), 30)
            except OSError as error:
                errors.append(error.strerror)
        return errors

    def closed_udp_port(host):
        with socket.socket(type=socket.SOCK_DGRAM) as udp:
            udp.settimeout(30)
            udp.connect((host, CLOSED))
            udp.send(b"a")
            return read_to_eof(udp)

    def datagrams(host):
        with socket.socket(type=socket.SOCK_DGRAM) as udp:
            udp.settimeout(30)
            return [udp.sendto(bytes(length), (host, UDP)) and (len((got := udp.recvfrom(65536))[0]), got[1]) for length in (1, 9000)]


if sys.argv[1] == "serve":
    serve()
for case in sys.argv[3:]:
    print(f"{case}: {getattr(Cases, case)(sys.argv[2])}")
