"""`serve`: gRPC on port 7001, WebSocket on 7002, and on 7003 a response after the client's half-close. `call HOST` uses them."""
import queue
import socket
import socketserver
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
from websockets.sync import client, server


class Count(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.write(b"%d" % len(self.rfile.read()))


def caller(_, context):
    return dict(context.invocation_metadata())["x-forwarded-client-cert"].split("/")[-1].encode()


def cookies(_, context):
    return "|".join(value for name, value in context.invocation_metadata() if name == "cookie").encode()


def echo(connection):
    for message in connection:
        connection.send(message)


def serve():
    methods = {
        "Caller": grpc.unary_unary_rpc_method_handler(caller),
        "Cookies": grpc.unary_unary_rpc_method_handler(cookies),
        "Split": grpc.unary_stream_rpc_method_handler(lambda text, _: iter(text.split())),
        "Join": grpc.stream_unary_rpc_method_handler(lambda words, _: b" ".join(words)),
        "Shout": grpc.stream_stream_rpc_method_handler(lambda words, _: (word.upper() for word in words)),
    }
    rpc = grpc.server(ThreadPoolExecutor(), [grpc.method_handlers_generic_handler("Words", methods)])
    rpc.add_insecure_port("127.0.0.1:7001")
    sockets, counter = server.serve(echo, "127.0.0.1", 7002), socketserver.ThreadingTCPServer(("", 7003), Count)
    rpc.start()
    threading.Thread(target=sockets.serve_forever).start()
    counter.serve_forever()


def call(host):
    channel = grpc.insecure_channel(f"{host}:7001")
    assert channel.unary_unary("/Words/Caller")(b"") == b"shop"
    assert channel.unary_unary("/Words/Cookies")(b"", metadata=[("cookie", "a=1"), ("cookie", "b=2")]) == b"a=1|b=2"
    listed = grpc.insecure_channel("ipv4:{0}:7009,{0}:7001".format(socket.gethostbyname(host)))
    assert [listed.unary_unary("/Words/Caller")(b"") for _ in range(2)] == [b"shop"] * 2
    assert list(channel.unary_stream("/Words/Split")(b"a b")) == [b"a", b"b"]
    assert channel.stream_unary("/Words/Join")(iter([b"a", b"b"])) == b"a b"
    words = queue.Queue()
    responses = channel.stream_stream("/Words/Shout")(iter(words.get, None))
    for word in b"a", b"b":
        words.put(word)
        assert next(responses) == word.upper()
    words.put(None)
    assert list(responses) == []

    with client.connect(f"ws://{host}:7002/") as connection:
        connection.send("hello")
        assert connection.recv() == "hello"

    for size in 0, 1 << 20:
        half_closed = socket.create_connection((host, 7003))
        half_closed.sendall(bytes(size))
        half_closed.shutdown(socket.SHUT_WR)
        assert half_closed.makefile().read() == str(size)


{"serve": serve, "call": call}[sys.argv[1]](*sys.argv[2:])
