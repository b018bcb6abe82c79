//! Bounds, each with its reason (docs/reference/guarantees.md P11).

mod grants;
mod logs;
mod monitoring;
mod volumes;

pub use grants::*;
pub use logs::*;
pub use monitoring::*;
pub use volumes::*;

/// A project, service or node name: a DNS label has 63 octets (RFC 1035 §2.3.4); room is left for the
/// alloc's suffix and for what later names are built from it.
pub const NAME_LENGTH_MAX: usize = 40;

/// A config file. The largest a person writes is a few hundred kilobytes; the rest is an accident.
pub const CONFIG_BYTES_MAX: usize = 1 << 20;

/// Nesting in a config file. The grammar needs three levels; a parser's stack must not be the limit.
pub const CONFIG_DEPTH_MAX: usize = 16;

/// Nesting in a Compose file, also of variables, includes and `extends`. Its keys need eight levels.
pub const COMPOSE_DEPTH_MAX: usize = 32;

/// Files that one Compose project reads, counted for each use. A file for each service of the largest project fits.
pub const COMPOSE_FILES_MAX: usize = 1000;

/// Memory for a Compose project with its aliases, variables and `extends` written out. Ten lines of aliases can stand for terabytes.
pub const COMPOSE_BYTES_MAX: usize = 64 << 20;

/// Items in one list of a Compose file, other than `ports`. It is more than a service can have of anything.
pub const COMPOSE_ITEMS_MAX: usize = 2500;

/// Services and tasks in one project: ten times the size that Mill is made for.
pub const WORKLOADS_PER_PROJECT_MAX: usize = 500;

/// Replicas of one service: more than 50 machines can usefully hold.
pub const REPLICAS_MAX: u32 = 1000;

/// Routes of one project. Each new host costs an order at a certificate issuer, and those limit how many a cluster may have.
pub const ROUTES_PER_PROJECT_MAX: usize = 1000;

/// Removed services whose addresses are remembered: more than are removed while a client still connects to one.
pub const FORMER_ADDRESSES_KEPT: usize = 1000;

/// Declared ports of one workload, and ports that one container may open beside them.
pub const PORTS_MAX: usize = 64;

/// Aliases of one service. Each is a name in every node's name server.
pub const ALIASES_MAX: usize = 16;

/// Environment variables of one workload.
pub const ENV_MAX: usize = 2000;

/// All argument and environment strings of one workload together: the kernel takes 2 MiB less room for the
/// stack (execve(2)); a quarter of it leaves room for what references grow to.
pub const ARGUMENT_BYTES_MAX: usize = 512 << 10;

/// One argument, or one variable with its name and `=`: the kernel takes 32 pages of 4 KiB with the NUL at the end
/// (`MAX_ARG_STRLEN` in linux/binfmts.h).
pub const EXEC_STRING_BYTES_MAX: usize = (128 << 10) - 1;

/// The first and last number of a node's pool of mapped ports. Below Linux's default ephemeral range
/// (32768–60999), above what programs usually declare.
pub const MAPPED_PORTS: std::ops::RangeInclusive<u16> = 20_000..=29_999;

/// The part of the pool that a node gives to declared ports.
pub const DECLARED_PORTS: std::ops::RangeInclusive<u16> = 20_000..=27_499;

/// The part that the kernel gives to ports which programs open without a declaration. Firewalls that cover the pool cover it.
pub const OPENED_PORTS: std::ops::RangeInclusive<u16> = 27_500..=29_999;

/// Failures in a row after which a node gives an alloc back to the leader.
pub const FAILURES_BEFORE_GIVEN_BACK: u32 = 5;

/// Failures of one new replica after which its deploy counts it as failed: one may be a dependency that
/// wasn't ready, two bad luck.
pub const FAILURES_BEFORE_ROLLBACK: u32 = 3;

/// Projects whose pulls before a deploy are remembered. A script deploys within minutes of its pull.
pub const PROJECTS_WITH_PULLS_MAX: usize = 32;

/// Deploys that a project's history keeps. Only a successful release displaces another one, so there may be a few more.
pub const HISTORY_KEPT: usize = 20;

/// The newest deploys of a history, which are always kept. Beyond them, failures, stops and starts go first.
pub const HISTORY_RECENT: usize = 5;

/// Ended allocs of a workload that stay listed, with their logs, so that a failed deploy can be looked into.
pub const ENDED_ALLOCS_KEPT: usize = 5;

/// Ended tasks that stay listed in the whole cluster.
pub const ENDED_TASKS_KEPT: usize = 1000;

/// Tasks of one project that wait for a place or run: more is a loop gone wrong, and each is a container.
pub const TASKS_PER_PROJECT_MAX: usize = 500;

/// Tasks that wait for a place or run in the whole cluster: as many containers as fifty machines hold.
pub const TASKS_MAX: usize = 5000;

/// Events that the state keeps for `mill events` and for streams that reconnect.
pub const EVENTS_KEPT: usize = 1000;

/// Deploys of one project that may wait for the running one. More is a script gone wrong.
pub const DEPLOYS_WAITING_MAX: usize = 8;

/// Smallest memory ceiling: runc's own start needs a few megabytes inside it.
pub const MEMORY_BYTES_MIN: u64 = 6 << 20;

/// Smallest CPU reservation in thousandths of a core: the kernel's quota has a floor of 1 ms per 100 ms period.
pub const CPU_MILLIS_MIN: u32 = 10;

/// Connections from outside that a node's ingress serves at a time. Each may need a second one to a replica, and both
/// together stay well below the files that the plane may open (`LimitNOFILE` of its unit).
pub const INGRESS_CONNECTIONS_MAX: usize = 20_000;

/// Ports that the services of a cluster may publish, counted once for each address. Every thread of the ingress has a descriptor
/// for each, and most of the plane's `LimitNOFILE` must stay free for connections.
pub const PUBLISHED_PORTS_MAX: usize = 2048;

/// The same while a cluster has planes that pass all their sockets on in one message, which holds 253.
pub const PUBLISHED_PORTS_IN_ONE_MESSAGE_MAX: usize = 240;

/// Entries of each list in a route or of `allow`. Each request is held against all of them.
pub const RULE_ENTRIES_MAX: usize = 100;

/// Bytes of a header's value or a redirect's target in a config: what common servers take for a line.
pub const HEADER_VALUE_BYTES_MAX: usize = 8 << 10;

/// Longest time for which browsers may be told to refuse plain HTTP: the two years that their preload lists recommend.
pub const HSTS_MAX: std::time::Duration = std::time::Duration::from_hours(2 * 8766);

/// Clients whose rate of requests a node remembers: 6 MB. Further ones aren't limited until others have paused.
pub const RATE_LIMITED_CLIENTS_MAX: usize = 100_000;

/// Responses that a node compresses at a time, with 300 KB of state each. Further ones are sent as they are.
pub const COMPRESSED_RESPONSES_MAX: usize = 256;

/// Lines per second in a node's access log: a third of what journald takes of one service by default.
pub const ACCESS_LOG_LINES_PER_SECOND: u32 = 100;

/// Clients of a node's published UDP ports, each with a socket. Half of them are divided equally among the ports, and any port can
/// have the others. Beyond that a new client takes the place of the longest silent.
pub const UDP_CLIENTS_MAX: usize = 8192;

/// Host names in one certificate of the operator's, as Let's Encrypt limits its own, and in all of them.
pub const CERTIFICATE_NAMES_MAX: usize = 100;
pub const OWN_CERTIFICATE_NAMES_MAX: usize = 500;

/// Bytes of such a certificate with its chain, or of its key: several times what RSA with 4,096 bits needs.
pub const CERTIFICATE_BYTES_MAX: usize = 32 << 10;

/// Bytes of a request's head at the ingress: browsers send up to 4 KiB for each cookie, and some sites have a dozen.
pub const INGRESS_HEAD_BYTES_MAX: usize = 64 << 10;

/// Requests that one HTTP/2 connection may have open at the ingress: the least that RFC 9113 §6.5.2 recommends.
pub const INGRESS_STREAMS_PER_CONNECTION_MAX: u32 = 100;

/// Requests that a node's ingress serves at a time. Each has a connection to a replica, so it needs a file as well.
pub const INGRESS_REQUESTS_MAX: usize = 20_000;

/// Connections and open requests that one client may have at a node's ingress: a quarter of all, so that it doesn't close the
/// sites to others. A whole office behind one address needs a few hundred.
pub const INGRESS_CLIENT_CONNECTIONS_MAX: usize = INGRESS_CONNECTIONS_MAX / 4;
pub const INGRESS_CLIENT_REQUESTS_MAX: usize = INGRESS_REQUESTS_MAX / 4;

/// Networks of trusted proxies. Each new connection is compared with all; the large content delivery networks have some hundred.
pub const TRUSTED_PROXIES_MAX: usize = 1000;

/// Bytes of a header of the PROXY protocol. One with all that balancers say of a TLS connection has a few hundred.
pub const PROXY_HEADER_BYTES_MAX: usize = 4096;

/// Replicas that the ingress tries for one request.
pub const INGRESS_ATTEMPTS_MAX: usize = 16;

/// Requests and connections that a node's ingress holds for one service without a reachable replica. A busy service that
/// is down must leave room for the others.
pub const INGRESS_HELD_PER_SERVICE_MAX: usize = INGRESS_REQUESTS_MAX / 10;

/// Unused connections that each thread of the ingress keeps open to replicas.
pub const INGRESS_IDLE_MAX: usize = 1024;

/// Most room of a disk that volumes leave free: enough for the log, its snapshots and the pull of a large image.
pub const DISK_KEPT_BYTES_MAX: u64 = 2 << 30;

/// From how many percent on a node's disk counts as filling up: time enough to look before it is full.
pub const DISK_FILLING_PERCENT: u64 = 85;

/// From how many percent on a node's disk counts as nearly full: containers may fill the rest within seconds.
pub const DISK_FULL_PERCENT: u64 = 95;

/// An answer of an ACME server: certificate chains have some kilobytes.
pub const ACME_RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The CAs by which an ACME server is checked: a dozen certificates.
pub const ISSUER_CA_BYTES_MAX: usize = 32 << 10;

/// Maximum length of the stored reason why a certificate wasn't issued.
pub const ORDER_REASON_CHARS_MAX: usize = 1000;

/// Threads of a node's ingress: eight saturate a line of 10 Gbit/s with small answers.
pub const INGRESS_THREADS_MAX: usize = 8;

/// The body of an API request: the largest config file with every character escaped in JSON, and its options.
pub const API_REQUEST_BYTES_MAX: usize = 8 << 20;

/// An API answer that the client reads: 100,000 allocs of half a kilobyte each.
pub const API_ANSWER_BYTES_MAX: usize = 64 << 20;

/// A backup's file, and the request that restores it. Both are a little longer than the answer that made the backup, and
/// each that could be written can be restored.
pub const BACKUP_BYTES_MAX: usize = API_ANSWER_BYTES_MAX + (1 << 20);

/// One event of an API stream: the longest line of output that is read as one, with what comes beside it.
pub const API_EVENT_BYTES_MAX: usize = 2 << 20;

/// Last log lines of a failed container that its deploy's progress carries.
pub const LOG_TAIL_LINES: usize = 20;

/// Characters of each of these lines: three rows of a terminal. `mill logs` has the whole line.
pub const LOG_TAIL_CHARS_MAX: usize = 240;

/// Connections to the API that are open at a time, for each of its two listeners: a hundred people with a dashboard
/// and a console each, and their pipelines. A strange flood on the network can't take the local socket's share.
pub const API_CONNECTIONS_MAX: usize = 512;

/// Requests that one HTTP/2 connection may have open.
pub const API_STREAMS_PER_CONNECTION_MAX: u32 = 64;

/// Bytes of a request's head: a path, a token and a handful of headers are below one kilobyte.
pub const API_HEAD_BYTES_MAX: usize = 32 << 10;

/// Registries asked at a time when a deploy's tags are resolved: most projects have fewer images, and a registry
/// that counts requests isn't annoyed.
pub const IMAGES_RESOLVED_AT_ONCE: usize = 8;

/// Crashes of an actor in a row that its supervisor answers with a restart. With `Timings::actor_backoff` they take
/// eleven seconds: longer than a neighbour's restart, shorter than a person's patience.
pub const ACTOR_CRASHES_MAX: u32 = 5;

/// Statuses that a node puts into one report: each is below a kilobyte, and one Raft entry should stay below
/// half a megabyte so that it doesn't hold up the next heartbeat.
pub const REPORTS_PER_BATCH_MAX: usize = 500;

/// Largest CPU reservation in thousandths of a core: no machine has a thousand cores; more is a slip of the unit.
pub const CPU_MILLIS_MAX: u32 = 1_024_000;

/// Longest duration that a config may ask for. A longer wait is a slip of the unit, and far enough from every
/// overflow.
pub const DURATION_MAX: std::time::Duration = std::time::Duration::from_secs(30 * 24 * 3600);

/// Shortest pause between two health checks: ten a second tell all that there is to know of a program.
pub const HEALTH_INTERVAL_MIN: std::time::Duration = std::time::Duration::from_millis(100);

/// Failed health checks in a row that a service may be given: more is the same as no check.
pub const HEALTH_RETRIES_MAX: u32 = 1000;

/// Characters of a secret's name: room for any naming scheme, short enough for tables.
pub const SECRET_NAME_LENGTH_MAX: usize = 128;

/// Bytes of a secret's value: certificates with their chains and keys of services are far below it; larger files
/// belong into an image or a volume.
pub const SECRET_BYTES_MAX: usize = 64 << 10;

/// Shares of a root key. Each is kept by another person, or in another place.
pub const SHARES_MAX: u8 = 16;

/// Bytes of a sealed value: the longest value with its label, and what sealing adds to it (about 200 bytes, twice that with a root key).
pub const SEALED_BYTES_MAX: usize = SECRET_BYTES_MAX + (1 << 10);

/// Newest versions of a secret that are kept though nothing names them: enough to look back over a bad week of
/// rotations. What a deploy of the history names is kept besides.
pub const SECRET_VERSIONS_KEPT: usize = 10;

/// Secrets in all: twenty for each of fifty projects.
pub const SECRETS_MAX: usize = 1000;

/// Bytes of all sealed versions together. Every node holds them in memory, and they are part of every snapshot.
pub const SECRETS_BYTES_MAX: usize = 16 << 20;

/// Bytes of a path: the kernel's PATH_MAX, its NUL included.
pub const PATH_BYTES_MAX: usize = 4095;

/// A manifest or index of an image: the distribution specification has registries accept 4 MiB.
pub const MANIFEST_BYTES_MAX: u64 = 4 << 20;

/// An image's config blob: it holds the history of its layers; the largest seen have some hundred kilobytes.
pub const IMAGE_CONFIG_BYTES_MAX: u64 = 8 << 20;

/// Layers of an image: overlayfs takes 500 lower directories, the writable one is another.
pub const IMAGE_LAYERS_MAX: usize = 499;

/// Containers that a node starts at the same time, for each of its cores: a start takes a quarter of a second of one, and
/// fewer of them would leave it idle while they wait for the disk.
pub const STARTS_PER_CORE: usize = 16;

/// As many at least, however long they take: one that never starts keeps no other waiting.
pub const STARTS_MIN: usize = 2;

/// Layers of one pull that are downloaded at the same time: Docker's number, kind to registries.
pub const LAYERS_AT_ONCE: usize = 3;

/// Attempts to get one blob within a pull before the pull has failed; each goes on where the last one stopped.
pub const BLOB_ATTEMPTS_MAX: u32 = 5;

/// Bytes of all files that travel with a project's deploy. Each deploy of its history holds them, in every node's memory.
pub const FILES_BYTES_MAX: usize = 1 << 20;

/// Number of these files. Each takes a page of memory in every container that has it.
pub const FILES_MAX: usize = 1000;

/// Devices of one kind that a container may ask for: more than the largest machines have.
pub const DEVICES_MAX: u32 = 256;

/// The most that `pids` may be: `PID_MAX_LIMIT` in linux/threads.h.
pub const PIDS_LIMIT_MAX: u32 = 1 << 22;

/// Open files of a program until it raises that. Some allocate memory by this limit: `slapd` takes 700 MB at a million.
pub const OPEN_FILES_SOFT: u64 = 1 << 16;

/// Processes and threads of one container, unless its config says otherwise: enough for a JVM with a thread per connection, too few for a fork
/// bomb to take the node's pids.
pub const PIDS_MAX: i64 = 4096;

/// Thousandths of a core that a container may at least use while it starts. Runtimes that size themselves by this limit
/// (JVM, Go, .NET) take less than a core for one core, so they come to the same size as by the container's own.
pub const START_CPU_MILLIS_MIN: u32 = 1000;

/// Open files to which a program may raise its limit, where the node's own ceiling is no lower: Docker's default.
pub const OPEN_FILES_MAX: u64 = 1 << 20;

/// Output of a program executed within a container that is kept: its end, for the message of a failed check.
pub const EXEC_OUTPUT_BYTES_MAX: usize = 4 << 10;

/// An ephemeral volume whose config names no size.
pub const SCRATCH_BYTES_DEFAULT: u64 = 1 << 30;

/// Smallest ephemeral volume: a file system's own tables need some of it.
pub const SCRATCH_BYTES_MIN: u64 = 2 << 20;

/// Attempts to pull an image before its alloc has failed; each has several of its own per blob. Transient
/// trouble of a registry passes in seconds; a deploy should say soon that it doesn't.
pub const PULL_ATTEMPTS_MAX: u32 = 3;

/// Bytes that an attempt to get a blob has to bring so that the attempts before it are forgotten: a line that breaks
/// every few megabytes gets a large layer all the same, one that breaks at once doesn't try for ever.
pub const BLOB_STEP_BYTES_MIN: u64 = 1 << 20;

/// Bytes that are read of a health check's bad answer. Secrets in it are masked before it is cut to its beginning, and the
/// longest one must be there as a whole.
pub const HEALTH_BODY_BYTES_MAX: usize = 2 * SECRET_BYTES_MAX;

/// Characters of what a failed check or an attempt to pull saw: a line or two on a terminal. It is replicated.
pub const SEEN_CHARS_MAX: usize = 240;

/// Private loopbacks of a node, counted from 1: what two bytes hold. Allocs without ports have one too.
pub const LOOPBACKS_MAX: u16 = u16::MAX - 1;

/// Bytes of a stream of an executed program that are on their way and not read yet: a second over a line of two
/// megabits, and little enough for each of many to be held in memory.
pub const EXEC_WINDOW_BYTES: usize = 256 << 10;

/// One message of such a stream, and one of the command line's words to a program: what the kernel lets a program be
/// given is 128 KiB for each word, and a message holds a few of them.
pub const EXEC_MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Bytes read at a time of what an executed program writes.
pub const EXEC_CHUNK_BYTES: usize = 16 << 10;

/// Programs that people execute in one node's containers at a time: each is a handful of processes and pipes.
pub const EXEC_SESSIONS_MAX: usize = 64;

/// Tokens of a cluster: one for each person and pipeline of a large team, ten times over.
pub const TOKENS_MAX: usize = 1000;

/// Projects that one token may name. Who has more means all.
pub const TOKEN_PROJECTS_MAX: usize = 100;

/// Writes that the audit log keeps: a team's of some weeks, in half a megabyte.
pub const AUDIT_KEPT: usize = 2000;

/// Characters of an audit record's texts: the longest path of the API with the longest names in it.
pub const AUDIT_TEXT_CHARS_MAX: usize = 200;

/// Versions of each project whose images stay on the nodes for a rollback, that of the last successful deploy included:
/// who goes back further waits for a pull.
pub const VERSIONS_WITH_IMAGES: usize = 5;

/// The same on a disk that is nearly full: one can still go back to the version before.
pub const VERSIONS_WITH_IMAGES_MIN: usize = 2;

/// Nodes that keep each pushed image. No registry can give it again, and one node may fail.
pub const IMAGE_COPIES: usize = 2;

/// Pushed images in the cluster's state, and tags of one: the kept versions of 400 services take less than a megabyte.
pub const PUSHED_IMAGES_MAX: usize = 2000;
pub const IMAGE_TAGS_MAX: usize = 8;

/// Bytes of a pushed image in one message between nodes: half of what gRPC takes by default.
pub const BLOB_PART_BYTES_MAX: usize = 2 << 20;

/// Pushed images leave a twentieth of their disk free, or these bytes if that is less: the log must still be written.
pub const PUSH_LEAVES_FREE_BYTES: u64 = 2 << 30;

/// Images have to leave a tenth of their disk free, or these bytes if that is less: room for the next pull, and for what
/// else is on the disk.
pub const IMAGES_LEAVE_FREE_BYTES: u64 = 10 << 30;

/// Registries that the cluster has credentials for: more than any team pulls from.
pub const REGISTRIES_MAX: usize = 100;

/// Bytes of a registry's password: cloud registries give out tokens of some kilobytes.
pub const REGISTRY_PASSWORD_BYTES_MAX: usize = 16 << 10;

/// Number of source addresses whose failed authentications a node remembers. Beyond it, the address that failed
/// longest ago is forgotten. An attacker with thousands of addresses isn't held up by this, and still has 160 bits to
/// guess.
pub const SOURCES_MAX: usize = 4096;

/// Failed authentications of an address before it is locked out: a person pastes a wrong token a few times, and a
/// script that is being written fails as often.
pub const AUTH_FAILURES_FREE: u32 = 10;

/// Tokens that an address has used lately and that its lock-out doesn't hold up: those of a team behind one address.
pub const SOURCE_TOKENS_MAX: usize = 8;

/// Requests that one token may make per second in the long run. A dashboard makes one, a busy pipeline ten.
pub const TOKEN_REQUESTS_PER_SECOND: u32 = 200;

/// Requests that one token may make at once after a pause: a script that lists everything.
pub const TOKEN_REQUESTS_BURST: u32 = 1000;

/// Connections over TLS that one source address may have open: a quarter of all, so that one can't shut out the rest.
pub const API_CONNECTIONS_PER_SOURCE_MAX: usize = API_CONNECTIONS_MAX / 4;

/// Refused writes that a node puts into its log per minute; what is beyond is counted.
pub const REFUSED_WRITES_LOGGED_PER_MINUTE: u32 = 60;

/// Writes with an idempotency key that the cluster remembers: a day of a busy team's, in half a megabyte.
pub const ONCE_KEPT: usize = 2000;

/// Time for which the cluster remembers a write with an idempotency key. A client that repeats a write later than
/// this has forgotten it itself. The value is part of the replicated state's rules, so it isn't in [`crate::Timings`].
pub const ONCE_KEPT_FOR: std::time::Duration = std::time::Duration::from_hours(24);

/// Bytes of an answer that is kept with such a write: one of a thing that is gone by then, a token of many projects.
pub const ONCE_ANSWER_BYTES_MAX: usize = 4 << 10;

/// Characters of an idempotency key: a few UUIDs.
pub const IDEMPOTENCY_KEY_CHARS_MAX: usize = 128;

/// Characters of a node label's name, and of its value: what clouds call their zones and machine types.
pub const LABEL_CHARS_MAX: usize = 63;

/// Maximum number of labels of one node. It is more than any user needs to choose nodes by.
pub const LABELS_PER_NODE_MAX: usize = 32;

/// Nodes of a cluster at a time: twenty times what Mill is made for, since every node speaks with every other.
pub const NODES_MAX: usize = 1000;

/// The state as one node gives it to another that lacks too much of the log: ten times what 100,000 allocs take.
pub const STATE_BYTES_MAX: usize = 1 << 30;

/// A part of it: small enough that the log's own messages needn't wait long behind one, on a line of 100 Mbit/s.
pub const STATE_PART_BYTES: usize = 256 << 10;

/// Earlier CAs that clients may trust at a time. Each takes a kilobyte of every node's certificate chain, and webpki
/// checks at most 100 signatures, of which each costs two. Enough for replacing all machines of a small cluster
/// within a month.
pub const RETIRING_CAS_MAX: usize = 16;

/// Bytes of encrypted values in one log entry that replaces them: it must not hold up the next heartbeat. One value
/// may be larger, which is less than what an entry may have.
pub const RESEALED_BYTES_PER_ENTRY: usize = 256 << 10;

/// Requests that a name server forwards at a time. Each takes up to nine sockets; a busy web server has a few.
pub const DNS_FORWARDS_MAX: usize = 512;

/// Answers of other name servers that a node remembers. Each fits into a datagram, and takes a few KB here.
pub const DNS_CACHED_MAX: u64 = 4096;

/// Connections to a name server at a time. Only answers that are too long for a datagram take one.
pub const DNS_CONNECTIONS_MAX: usize = 64;

/// Moves of replicas that a rebalance shows in advance. More would take long to compute, and change before they are reached.
pub const MOVES_SHOWN_MAX: usize = 100;
