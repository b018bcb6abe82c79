//! The fields of `route`, `listen` and `allow`.

use super::{DURATION, FLAG, Field, PORT_OF, REQUIRED, SIZE, field};

pub(super) const ROUTE: &[Field] = &[
    field("path", "a path", "Prefix of the path, on `/` borders.", "path=\"/api\"").default("/"),
    field("websocket", FLAG, "Whether connections may become WebSockets.", "websocket=#true")
        .default("`#false`"),
    field("protocol", "\"http\" or \"h2c\"", "What the service speaks: `h2c` for gRPC.", "protocol=\"h2c\"")
        .default("http"),
    field(
        "https",
        "\"on\" or \"off\"",
        "With `off`, HTTP is never redirected to HTTPS, and the route gets no certificate.",
        "https=\"off\"",
    )
    .default("on"),
    PORT_OF,
    field("redirect", "an address or a path", "Visitors are sent there, and the service isn't asked. An address without a path gets the request's path and query; `https://example.com/` doesn't.", "redirect=\"https://example.com\""),
    flag("permanent", "With `redirect`: status 308, which browsers remember, in place of 307.", "permanent=#true"),
    flag("strip-prefix", "The service gets the path without the route's, which is in `X-Forwarded-Prefix`.", "strip-prefix=#true"),
    field("timeout", DURATION, "Longest wait for an answer, and for each further part of it. Visitors then get 504. WebSockets and requests for event streams have none.", "timeout=\"30s\"")
        .default("none"),
    field("max-body", SIZE, "Larger uploads get 413.", "max-body=\"10M\"").default("none"),
    field("basic-auth", "the name of a secret", "Visitors need a name and password. The secret has `NAME:PASSWORD` on each line. The service gets the name in `X-Forwarded-User`, and no `Authorization`.", "basic-auth=\"staff\""),
    NETWORKS,
    field("rate-limit", "requests, `/` and a time", "Each node takes so many requests of one client, also all at once. Further ones get 429. Of IPv6 a whole /64 is one client.", "rate-limit=\"600/m\""),
    flag("sticky", "A cookie keeps each visitor with one replica for as long as that is healthy.", "sticky=#true"),
    flag("compress", "Text, JSON and the like go out with gzip from 1 KB on, unless the service has compressed them.", "compress=#true"),
    field("hsts", DURATION, "Browsers refuse plain HTTP at this host for so long, at most two years. `0s` takes that back.", "hsts=\"365d\""),
    flag("access-log", "Requests are written to the log of the node's plane, without their query: at most 100 a second.", "access-log=#true"),
    field("request-header", HEADER, "In the route's block: the service gets this header in place of the visitor's. `\"\"` removes it.", "request-header \"X-Stage\" \"test\"")
        .repeats(),
    field("response-header", HEADER, "The same for responses, also for Mill's own.", "response-header \"Server\" \"\"").repeats(),
];

pub(super) const LISTEN: &[Field] = &[
    PORT_OF.default("the one of the same number, else the first"),
    field("protocol", "\"tcp\" or \"udp\"", "Which of two ports with one number.", "protocol=\"tcp\"")
        .default("that of the port"),
    field(
        "address",
        "\"all\" or \"127.0.0.1\"",
        "With `127.0.0.1`, only programs of the nodes themselves reach it.",
        "address=\"127.0.0.1\"",
    )
    .default("all"),
    NETWORKS,
];

pub(super) const ALLOW: &[Field] = &[field(
    "from",
    "names",
    "`web` or `*` in the same project; `shop/web` or `shop/*` in another; `*/*` for all.",
    "from=\"shop/*\"",
)
.default(REQUIRED)
.repeats()];

const HEADER: &str = "a name and a value";

const NETWORKS: Field = field(
    "allow-networks",
    "networks and addresses",
    "Clients from elsewhere are refused.",
    "allow-networks=\"10.0.0.0/8\"",
)
.default("all")
.repeats();

const fn flag(name: &'static str, doc: &'static str, example: &'static str) -> Field {
    field(name, FLAG, doc, example).default("`#false`")
}
