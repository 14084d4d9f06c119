"""A floor for the cost of a replicated write of a large value: receiving and copying it twice, and nothing else.

The interpreter and the system calls alone take some 30 µs, which matters below 64 KiB.
"""

import contextlib
import multiprocessing
import socket
import time
from multiprocessing.queues import SimpleQueue

from tests.harness.checks import Failure


def receive(connection: socket.socket, buffer: bytearray) -> None:
    view = memoryview(buffer)
    while view:
        if not (count := connection.recv_into(view)):
            raise Failure("a connection ended early")
        view = view[count:]


def connect(listener: socket.socket) -> socket.socket:
    connection = socket.create_connection(listener.getsockname())
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def serve(
    listener: socket.socket, backup: socket.socket | None, size: int, count: int, times: "SimpleQueue[float]"
) -> None:
    """Copies each value, sends it on to the backup, and confirms it with a byte."""
    onward = connect(backup) if backup else None
    connection, buffer = listener.accept()[0], bytearray(size)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    for _ in range(count):
        receive(connection, buffer)
        _kept = bytes(buffer)
        if onward:
            onward.sendall(buffer)
            receive(onward, bytearray(1))
        connection.sendall(b"k")
    times.put(time.process_time())


def cost_of_copies(size: int, count: int) -> float:
    """Microseconds of both processes for each value."""
    forking = multiprocessing.get_context("fork")
    times, value = forking.SimpleQueue(), bytes(size)
    with contextlib.ExitStack() as stack:
        first, second = (stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(2))
        for listener, backup in ((second, None), (first, second)):
            process = forking.Process(target=serve, args=(listener, backup, size, count, times))
            process.start()
            stack.callback(process.kill)
        client = stack.enter_context(connect(first))
        for _ in range(count):
            client.sendall(value)
            receive(client, bytearray(1))
        return float(times.get() + times.get()) / count * 1e6
