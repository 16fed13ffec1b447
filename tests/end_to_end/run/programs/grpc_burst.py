"""A gRPC server with a limit of streams, and a client that exceeds it on one channel.

serve PORT STREAMS        Count responds with the most calls that were in its handler at the same time. Hold never ends.
call TARGET CALLS BYTES   starts all calls of Count at once, and prints the highest response
hold TARGET CALLS         keeps calls of Hold open
"""
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import grpc


def serve(port, streams):
    running, counts = [], []

    def count(_request, context):
        assert not [name for name, _ in context.invocation_metadata() if name.startswith("x-meshstore")]
        running.append(context)
        counts.append(len(running))
        time.sleep(0.02)
        running.remove(context)
        return b"%d" % max(counts)

    def hold(_request, _context):
        yield b""
        threading.Event().wait()

    methods = {"Count": grpc.unary_unary_rpc_method_handler(count), "Hold": grpc.unary_stream_rpc_method_handler(hold)}
    handlers = [grpc.method_handlers_generic_handler("Burst", methods)]
    server = grpc.server(ThreadPoolExecutor(64), handlers, options=[("grpc.max_concurrent_streams", streams)])
    server.add_insecure_port(f"0.0.0.0:{port}")
    server.start()
    server.wait_for_termination()


match sys.argv[1:]:
    case ["serve", port, streams]:
        serve(port, int(streams))
    case ["call", target, calls, size]:
        method = grpc.insecure_channel(target).unary_unary("/Burst/Count")
        futures = [method.future(bytes(int(size)), timeout=60, wait_for_ready=True) for _ in range(int(calls))]
        print(max(int(future.result()) for future in futures))
    case ["hold", target, calls]:
        method = grpc.insecure_channel(target).unary_stream("/Burst/Hold")
        streams = [method(b"", wait_for_ready=True) for _ in range(int(calls))]
        print("holds", len([next(stream) for stream in streams]), flush=True)
        threading.Event().wait()
