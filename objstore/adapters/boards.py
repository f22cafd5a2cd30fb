"""Memory that a node writes and the gateways of its machine read, for as long as the node lives (INV-29).

A node listens on a local socket that is named after it, and hands each caller of its own user two descriptors: the
memory, and its *lifeline*, one end of a pair of sockets that reads as closed once the node has ended. What is in the
memory is told by its format: `objstore.register.board`, or `objstore.model.places`. Only on Linux with words of 64
bits; elsewhere, and whenever anything fails here, there is no board, and nodes are asked.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import mmap
import os
import select
import socket
import struct
import sys
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from objstore import linux
from objstore.model.ids import NodeId

log = logging.getLogger(__name__)

IS_POSSIBLE: Final = linux.HAS_MEMORY_FILES and sys.maxsize > 1 << 32
AGAIN_S: Final = 2.0  # after something has failed; most nodes are on other machines
_PEER: Final = struct.Struct("3i")  # process, user and group at the other end


@contextlib.contextmanager
def offered(node: NodeId, format: int | str, words: int, lock: int) -> Iterator[memoryview | None]:
    """So many words, all zero, that `LocalBoards` find until the block ends; None if that cannot be.

    `lock`: the descriptor that holds the lock of the node's folder."""
    with contextlib.ExitStack() as stack:
        board = None
        try:
            if IS_POSSIBLE:
                board = _offer(stack, _name(node, format), words, lock)
        except OSError as error:
            log.warning("Gateways of this machine cannot share memory with this node, and read more slowly: %s", error)
            stack.close()
        yield board


def _offer(stack: contextlib.ExitStack, name: str, words: int, lock: int) -> memoryview:
    memory = linux.memory_file("objstore-board")
    stack.callback(os.close, memory)
    os.ftruncate(memory, 8 * words)
    _, lifeline = map(stack.enter_context, socket.socketpair())
    # A process that dies closes its files in no promised order. The lock lies unread in our end, which lets go of it
    # only after the other one reads as closed: so no next life can begin while this one seems to last.
    socket.send_fds(lifeline, [b"."], [lock])
    listener = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK))
    listener.bind(name)
    listener.listen()
    loop = asyncio.get_running_loop()

    def attend() -> None:
        if listener.fileno() >= 0:
            loop.add_reader(listener.fileno(), hand_over)

    def hand_over() -> None:
        try:
            caller, _ = listener.accept()
        except OSError:  # out of descriptors: the caller stays, and would be reported in every turn of the loop
            loop.remove_reader(listener.fileno())
            loop.call_later(AGAIN_S, attend)
            return
        with caller, contextlib.suppress(OSError):
            if _is_our_user(caller):
                socket.send_fds(caller, [b"."], [memory, lifeline.fileno()])

    attend()
    stack.callback(loop.remove_reader, listener.fileno())
    return memoryview(mmap.mmap(memory, 0)).cast("Q")


class LocalBoards:
    """Implements ports.Boards, where IS_POSSIBLE. Belongs to one event loop."""

    def __init__(self, format: int | str) -> None:
        self._format = format
        self._loop = asyncio.get_running_loop()
        self._boards: dict[NodeId, memoryview] = {}
        self._lifelines: dict[int, NodeId] = {}  # by descriptor
        self._ended = select.epoll()  # of them; not the loop's, which would tell of an end only in its next turn
        self._calls: dict[NodeId, socket.socket] = {}  # that are not answered yet
        self._again_at: dict[NodeId, float] = {}

    def living(self) -> Mapping[NodeId, memoryview]:
        if self._lifelines:
            for lifeline, _ in self._ended.poll(0, len(self._lifelines)):
                self._let_go(lifeline)
        return self._boards

    def look_for(self, nodes: Iterable[NodeId]) -> None:
        now = self._loop.time()
        for node in nodes:
            if node in self._boards or now < self._again_at.get(node, now) or node in self._calls or self._ended.closed:
                continue
            self._again_at[node] = now + AGAIN_S
            with contextlib.suppress(OSError):
                self._call(node)

    def close(self) -> None:
        for node in tuple(self._calls):
            self._end_call(node).close()
        for lifeline in tuple(self._lifelines):
            self._let_go(lifeline)
        self._ended.close()

    def _call(self, node: NodeId) -> None:
        """Anybody can take a name: as in `objstore.rpc.sockets`, only our own user is believed."""
        call = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        if call.connect_ex(_name(node, self._format)) == 0 and _is_our_user(call):
            self._calls[node] = call
            self._loop.add_reader(call.fileno(), self._take, node)
        else:
            call.close()

    def _end_call(self, node: NodeId) -> socket.socket:
        call = self._calls.pop(node)
        self._loop.remove_reader(call.fileno())
        return call

    def _take(self, node: NodeId) -> None:
        files: list[int] = []
        with self._end_call(node) as call, contextlib.suppress(OSError):
            files = socket.recv_fds(call, 1, 2)[1]
            if len(files) == 2:
                memory, lifeline = files
                board = memoryview(mmap.mmap(memory, 0, access=mmap.ACCESS_READ)).cast("Q")
                os.set_inheritable(lifeline, False)
                self._ended.register(lifeline, select.EPOLLIN)
                self._lifelines[lifeline], self._boards[node] = node, board
                files.remove(lifeline)
        for file in files:
            os.close(file)

    def _let_go(self, lifeline: int) -> None:
        del self._boards[self._lifelines.pop(lifeline)]
        self._ended.unregister(lifeline)  # to close it is not enough while other gateways have it open
        os.close(lifeline)


def _name(node: NodeId, format: int | str) -> str:
    return f"\0objstore/board{format}/{node}"


def _is_our_user(sock: socket.socket) -> bool:
    user: int = _PEER.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size))[1]
    return user == os.geteuid()
