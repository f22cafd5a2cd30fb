"""What a generator knows of a cluster."""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import urlsplit

from objstore import __version__
from objstore.config import Config

READY_PATH = "/_objstore/health/ready"
READY_TIMEOUT_S = 2  # longer than a gateway waits for nodes that hang, before it answers there


class Gateway(NamedTuple):
    name: str
    address: str  # host:port


@dataclass(frozen=True, slots=True)
class Site:
    """`config_path`: where its configuration file will be on each machine. `zones`: none = one, unnamed."""

    config: Config
    gateways: tuple[Gateway, ...] = ()
    node_addresses: tuple[str, ...] = ()  # host:port of each
    config_path: str = "/etc/objstore/cluster.toml"
    program: str = "/usr/local/bin/objstore"
    image: str = f"objstore:{__version__}"
    zones: tuple[str, ...] = ()
    credentials: dict[str, str] = field(default_factory=dict)  # further files with secrets: name -> path

    @property
    def name(self) -> str:
        return self.config.cluster.name

    @property
    def is_spread(self) -> bool:
        """Over several machines, as the address of the coordinator tells."""
        return not all(map(is_loopback, coordinator_hosts(self.config)))

    @property
    def nodes(self) -> int:
        """To start with. One more than the code needs, so that repair has somewhere to go."""
        return self.config.cluster.initial_nodes or self.config.cluster.code.nodes_min + 1


def coordinator_hosts(config: Config) -> list[str]:
    coordinator = config.coordinator
    urls = coordinator.endpoints if coordinator.kind == "etcd" else (f"//{coordinator.address}",)
    return [urlsplit(url).hostname or "" for url in urls]


def is_loopback(host: str) -> bool:
    """Whether only this machine reaches it."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:  # a name
        return host == "localhost"


def port_of(address: str) -> int:
    return int(address.rpartition(":")[2])


def header(site: Site, what: str, notes: tuple[str, ...] = ()) -> str:
    """The first lines of a file, as comments."""
    origin = f"{what} of cluster {site.name}. Made by `objstore config print`; when that changes, print it again."
    lines = [origin, *notes]
    return "".join(f"# {line}\n" for line in lines)
