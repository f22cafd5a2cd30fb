"""Requests that come through a proxy: who has sent them, and whether they were encrypted on their way.

Policies ask for both (`aws:SourceIp`, `aws:SecureTransport`), and log and events name the client. A proxy says it in
headers that anybody can send, so only those proxies are believed that the configuration names. Of several proxies in a
row each adds whom it has seen: the last one that is not a proxy of ours is the client, whatever stands before it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

from gateway.handlers.callers import Client

_SEEN_CHARS_MAX = 128  # of an address with its zone


class Proxies:
    """`networks`: of the proxies, such as "10.0.0.5" or "10.0.0.0/24"."""

    def __init__(self, networks: Sequence[str]) -> None:
        self._networks = [ip_network(network) for network in networks]
        self.is_proxy = lru_cache(maxsize=1024)(self._is_ours)

    def client_of(self, peer: Client, forwarded_for: str, forwarded_proto: str | None) -> Client:
        """Of a request that came from `peer` with these headers; the values of one that came twice joined by commas."""
        if not self._networks or not self.is_proxy(peer.remote):
            return peer
        scheme = peer.scheme if forwarded_proto is None else forwarded_proto.rpartition(",")[2].strip().lower()
        return Client(self.behind(peer.remote, forwarded_for), scheme == "https")

    def client_in(self, peer: Client, headers: Mapping[str, str]) -> Client:
        """The same, of a plain request."""
        return self.client_of(peer, headers.get("x-forwarded-for", ""), headers.get("x-forwarded-proto"))

    def behind(self, remote: str, forwarded_for: str) -> str:
        """The client of a request that came from `remote` with this X-Forwarded-For."""
        for seen in reversed(forwarded_for.split(",")):
            address = _spelled(seen) if self.is_proxy(remote) and len(seen) <= _SEEN_CHARS_MAX else None
            if address is None:
                break
            remote = address
        return remote

    def _is_ours(self, remote: str) -> bool:
        address = _address(remote)
        return address is not None and any(address in network for network in self._networks)


@lru_cache(maxsize=4096)  # else this is a quarter of an answer that was kept
def _spelled(text: str) -> str | None:
    address = _address(text)
    return None if address is None else str(address)


def _address(text: str) -> IPv4Address | IPv6Address | None:
    """None: it is none. What was an IPv4 address is one again."""
    try:
        address = ip_address(text.strip())
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address
