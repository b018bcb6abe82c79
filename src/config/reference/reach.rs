//! The fields of `route`, `listen` and `allow`.

use super::{COUNT, DURATION, FLAG, Field, PORT_OF, REQUIRED, SIZE, field};

pub(super) const ROUTE: &[Field] = &[
    field("path", "a path", "Path prefix. It matches whole path segments.", "path=\"/api\"").default("/"),
    field("websocket", FLAG, "Allow WebSocket upgrades.", "websocket=#true")
        .default("`#false`"),
    field("protocol", "\"http\" or \"h2c\"", "Protocol between the proxy and the service. Use `h2c` for gRPC.", "protocol=\"h2c\"")
        .default("http"),
    field(
        "https",
        "\"on\" or \"off\"",
        "With `off`, HTTP is never redirected to HTTPS, and the route gets no certificate.",
        "https=\"off\"",
    )
    .default("on"),
    PORT_OF,
    field("redirect", "a URL or a path", "Redirect requests instead of forwarding them to the service. A URL without a path keeps the request's path and query; `https://example.com/` doesn't.", "redirect=\"https://example.com\""),
    flag("permanent", "Redirect with status 308, which browsers cache, instead of 307. Requires `redirect`.", "permanent=#true"),
    flag("strip-prefix", "Remove the route's path prefix before forwarding, and pass it in `X-Forwarded-Prefix`.", "strip-prefix=#true"),
    field("timeout", DURATION, "Maximum wait for a response, and for each further part of it. The client then gets 504. Doesn't apply to WebSockets and requests for event streams.", "timeout=\"30s\"")
        .default("none"),
    field("max-body", SIZE, "Maximum size of a request body. Larger requests get 413.", "max-body=\"10M\"").default("none"),
    field("basic-auth", "a secret name", "Require HTTP basic authentication. The secret has one `NAME:PASSWORD` per line. The service receives the name in `X-Forwarded-User`, and no `Authorization` header.", "basic-auth=\"staff\""),
    field("forward-auth", "a service's URL", "Ask this service about each request. A 2xx response lets it pass, and any other goes to the client.", "forward-auth=\"http://auth:4180/\""),
    field("forward-auth-headers", "a list of header names", "Headers to copy from that 2xx response to the request. The client's own are removed.", "forward-auth-headers=\"Remote-User\""),
    NETWORKS,
    field("rate-limit", "a rate, as `REQUESTS/PERIOD`", "Rate limit per client and node. The whole allowance may be used in one burst. Further requests get 429. An IPv6 /64 counts as one client.", "rate-limit=\"600/m\""),
    flag("sticky", "Sticky sessions: a cookie keeps each client on one replica while that replica is healthy.", "sticky=#true"),
    flag("compress", "Compress text, JSON and similar responses of 1 KB or more with gzip, unless they are already compressed.", "compress=#true"),
    field("hsts", DURATION, "HSTS: browsers refuse plain HTTP for this host for this long, at most two years. `0s` clears the policy.", "hsts=\"365d\""),
    flag("access-log", "Write requests to the log of the node's data plane, without query strings. At most 100 requests per second are logged.", "access-log=#true"),
    field("request-header", HEADER, "Set a request header, replacing the client's value. `\"\"` removes the header. Only valid in the route's block.", "request-header \"X-Stage\" \"test\"")
        .repeats(),
    field("response-header", HEADER, "Set or remove a response header, like `request-header`. Also applies to responses that Mill generates.", "response-header \"Server\" \"\"").repeats(),
];

pub(super) const LISTEN: &[Field] = &[
    PORT_OF.default("the port with the same number, otherwise the first"),
    field(
        "protocol",
        "\"tcp\" or \"udp\"",
        "Transport protocol, if a TCP port and a UDP port have the same number.",
        "protocol=\"tcp\"",
    )
    .default("the port's protocol"),
    field(
        "address",
        "\"all\" or a list of IP addresses",
        "Listen addresses. The port is open on the node that has one of them. With `127.0.0.1`, only processes on the nodes can connect.",
        "address=\"127.0.0.1\"",
    )
    .default("all")
    .repeats(),
    field(
        "count",
        COUNT,
        "Publish a range of this many ports. `port` is then the container's first one, and needs no declaration. Needs private mode.",
        "count=1000",
    )
    .default("one port"),
    NETWORKS,
];

pub(super) const ALLOW: &[Field] = &[field(
    "from",
    "a list of names",
    "Allowed services and tasks: `web` or `*` in the same project, `shop/web` or `shop/*` in another, `*/*` for all.",
    "from=\"shop/*\"",
)
.default(REQUIRED)
.repeats()];

const HEADER: &str = "a name and a value";

const NETWORKS: Field = field(
    "allow-networks",
    "a list of CIDR ranges and IP addresses",
    "IP allowlist. All other clients are refused.",
    "allow-networks=\"10.0.0.0/8\"",
)
.default("all")
.repeats();

const fn flag(name: &'static str, doc: &'static str, example: &'static str) -> Field {
    field(name, FLAG, doc, example).default("`#false`")
}
