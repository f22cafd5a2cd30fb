"""HAProxy in front of the gateways: who is ready, what may be sent to another gateway when one is gone.

A request whose gateway broke before it answered is sent again if HAProxy still has all of it (its body is at most
`body_max`) and if a repetition is what any SDK would do by itself: reads, and writes without a condition. POST,
conditional writes, appends and renames without a token are repeated only when no gateway has seen them.
"""

from __future__ import annotations

from objstore.deploy.site import READY_PATH, READY_TIMEOUT_S, Site, header

BODY_BYTES_MAX = 256 << 10
HEADER_BYTES = 16 << 10

_TEMPLATE = """\
# Start HAProxy 2.6 with -dMglobal: else it makes its buffers anew, and small reads take three times as long.
global
    log stderr format raw local0 notice
    tune.bufsize {buffer}          # of each request in flight, twice

defaults
    mode http
    log global
    option dontlognull
    timeout connect 2s
    timeout queue 10s
    timeout http-request 60s
    timeout http-keep-alive 30s     # below the 75 s of the gateways, so that they never close a connection first
    timeout client 5m
    timeout server 2m               # they say something at least every 10 s
    retries 3
    option redispatch 1             # each retry goes to another gateway
    retry-on conn-failure empty-response
{resolvers}
frontend s3
    bind {bind}
    # bind :443 ssl crt /etc/haproxy/s3.pem alpn http/1.1
    # Gateways believe these of whom `gateway.proxies` names.
    option forwardfor
    http-request set-header x-forwarded-proto %[ssl_fc,iif(https,http)]
    default_backend gateways

backend gateways
    balance leastconn
    # What fits the buffer is sent again when its gateway breaks: wait until all of it is here. Longer bodies stream.
    acl small req.hdr_val(content-length) le {body}
    acl small req.hdr_val(x-amz-decoded-content-length) le {body}  # over TLS boto3 and the AWS CLI tell no other
    http-request wait-for-body time 5m if METH_PUT small
    # Its client was told to go on; a gateway that says so too could not be left any more. Not where it is signed.
    http-request del-header expect if METH_PUT small !{{ req.fhdr(authorization) -m sub -i expect }}
    # ... but not what could show that it was done twice.
    http-request disable-l7-retry if METH_POST
    http-request disable-l7-retry if {{ req.hdr(if-match) -m found }} || {{ req.hdr(if-none-match) -m found }}
    acl appends req.hdr(x-amz-write-offset-bytes) -m found
    acl appends query -m sub -i x-amz-write-offset-bytes=
    http-request disable-l7-retry if appends
    http-request disable-l7-retry if {{ query -m sub renameObject }} !{{ req.hdr(x-amz-client-token) -m len gt 0 }}
    option httpchk
    http-check send meth GET uri {ready} ver HTTP/1.1 hdr Host gateway
    http-check expect status 200
    timeout check {ready_s}s                # a gateway waits for nodes that hang, and may be ready without them
    # downinter is below fastinter: who is back counts as up before the next one to be restarted counts as down.
    default-server check inter 1s fastinter 500ms downinter 200ms fall 2 rise 1{resolved}
{servers}"""
_RESOLVERS = """
resolvers dns
    parse-resolv-conf
    hold valid 5s                   # a container that is made anew has another address
"""


def render(site: Site, bind: str = ":80", *, body_max: int = BODY_BYTES_MAX, moving: bool = False) -> str:
    """`moving`: the gateways are names in DNS whose addresses change. HAProxy would look them up once, at its start."""
    servers = "".join(f"    server {gateway.name} {gateway.address}\n" for gateway in site.gateways)
    text = _TEMPLATE.format(
        bind=bind,
        buffer=body_max + HEADER_BYTES,
        body=body_max,
        ready=READY_PATH,
        ready_s=READY_TIMEOUT_S,
        servers=servers,
        resolvers=_RESOLVERS if moving else "",
        resolved=" resolvers dns init-addr last,libc,none" if moving else "",
    )
    return header(site, "Balancer") + text
