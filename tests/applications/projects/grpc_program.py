"""A gRPC server, and a client with keepalive: ``grpc_program.py serve | call | stream``."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc

CLIENT_OPTIONS = {"grpc.keepalive_time_ms": 3000, "grpc.keepalive_timeout_ms": 5000}
CLIENT_OPTIONS |= {"grpc.http2.ping_timeout_ms": 5000, "grpc.http2.max_pings_without_data": 0}
SERVER_OPTIONS = {"grpc.http2.min_ping_interval_without_data_ms": 1000}


def watch(_request, context):
    yield context.peer().rpartition(":")[0].encode()
    threading.Event().wait()


def say(text):
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


if sys.argv[1] == "serve":
    handler = grpc.method_handlers_generic_handler("Shop", {"Watch": grpc.unary_stream_rpc_method_handler(watch)})
    server = grpc.server(ThreadPoolExecutor(20), [handler], options=list(SERVER_OPTIONS.items()))
    server.add_insecure_port("[::]:50051")
    server.start()
    server.wait_for_termination()
else:
    responses = grpc.insecure_channel("server:50051", list(CLIENT_OPTIONS.items())).unary_stream("/Shop/Watch")(b"")
    try:
        say(f"open for {next(responses).decode()}")
        if sys.argv[1] == "stream":
            next(responses)
    except grpc.RpcError as error:
        say(error.code())
