"""A grpcio server and client for the tests of proxyless gRPC. ../grpc_echo/main.go is the same for grpc-go.

serve PORT NAME      responds with NAME. The method Slow takes 30 s. In Go, every second call of Flaky fails.
call TARGET METHOD   prints the response, or the status
client PORT          GET /TARGET/METHOD?HEADER=VALUE makes 10 calls on a channel that stays open, and returns the distinct outcomes
"""
import functools
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

import grpc
import grpc.experimental


def serve(port, name):
    def respond(method, _request, context):
        terminated = threading.Event()
        if method.endswith("/Slow") and context.add_callback(terminated.set):
            terminated.wait(30)
        return name.encode()

    class Handler(grpc.GenericRpcHandler):
        def service(self, details):
            return grpc.unary_unary_rpc_method_handler(functools.partial(respond, details.method))

    server = grpc.server(ThreadPoolExecutor(16), handlers=[Handler()], xds=True)
    server.add_secure_port(f"0.0.0.0:{port}", grpc.xds_server_credentials(grpc.insecure_server_credentials()))
    server.start()
    server.wait_for_termination()


@functools.cache
def dial(target):
    return grpc.secure_channel(target, grpc.xds_channel_credentials(grpc.experimental.insecure_channel_credentials()))


def call(target, method, headers=()):
    try:
        return dial(target).unary_unary(f"/echo.Echo/{method}")(b"", metadata=headers).decode()
    except grpc.RpcError as error:
        print(error.details(), file=sys.stderr)
        return error.code().name.lower().replace("_", "")


class Client(BaseHTTPRequestHandler):
    def do_GET(self):
        url = urlsplit(self.path)
        _, target, method = url.path.split("/")
        headers = parse_qsl(url.query, keep_blank_values=True)
        outcomes = {call(f"xds:///{target}", method, headers) for _ in range(1 if method == "Slow" else 10)}
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(" ".join(sorted(outcomes)).encode() + b"\n")


match sys.argv[1:]:
    case ["serve", port, name]:
        serve(port, name)
    case ["call", target, method]:
        print(call(target, method))
    case ["client", port]:
        ThreadingHTTPServer(("127.0.0.1", int(port)), Client).serve_forever()
