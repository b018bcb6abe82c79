//! Every duration of Mill, in one place, each with its reason.

mod backoff;
mod defaults;

use std::time::Duration;

/// The durations that actors and deciders are handed. Tests use the same ones under paused time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timings {
    /// Pauses before the next incarnation of a service's alloc, by failures in a row; the last one repeats.
    pub restart_backoff: [Duration; 4],
    /// Health for this long forgets earlier failures.
    pub failures_forgotten_after: Duration,
    /// A service without a check and without ports counts as healthy once it has run this long.
    pub healthy_after: Duration,
    /// Until the first success, checks run this often: a start is measured in milliseconds.
    pub first_checks_every: Duration,
    /// Time limit for the runtime to create, start, signal or remove a container. After it the attempt counts as
    /// failed. Under load containerd was seen to take seconds.
    pub runtime_deadline: Duration,
    /// Time limit for a start during which the runtime keeps answering. A throttled server takes minutes for many containers.
    pub slow_start_deadline: Duration,
    /// Time limit without a received byte for one attempt to pull an image.
    pub pull_stalled_after: Duration,
    /// Time limit for finding out that a registry that was expected to speak no TLS does. It is on this machine or near.
    pub tls_probe_deadline: Duration,
    /// Pauses between attempts to pull; the last one repeats.
    pub pull_backoff: [Duration; 3],
    /// Pauses between attempts to get one blob within a pull: a broken connection, not a broken registry.
    pub blob_backoff: [Duration; 3],
    /// Time limit for the runtime to unpack one layer: several GB on a slow disk.
    pub unpack_deadline: Duration,
    /// Time after which an image with an unfinished pull may be collected. Within this time a retry continues at the
    /// point where the last attempt stopped.
    pub pull_kept: Duration,
    /// Interval for asking the container runtime whether it answers, and the time that it has for it. It takes milliseconds.
    pub runtime_probe: Duration,
    /// Time without an answer after which the node says that its runtime is silent. A restart takes some seconds.
    pub runtime_silence: Duration,
    /// Time from then on after which replicas move to other nodes. They run on meanwhile, so it isn't urgent.
    pub runtime_given_up_after: Duration,
    /// Pauses before a wait for a container's end asks a runtime again that was out of reach.
    pub runtime_backoff: [Duration; 3],
    /// Time limit of an alloc for waiting for its image: 10 GB over a line of 3 MB/s.
    pub pull_deadline: Duration,
    /// Raft's clock: one tick. Election takes ten to twenty of them, a heartbeat one, or five while nothing is written.
    pub raft_tick: Duration,
    /// A node looks after one other this often. Every second time it is its neighbour in the ring of ids, so that each
    /// node is looked after within two rounds, and not only on average. Among five nodes or fewer, others have their
    /// turn only if they haven't answered for a `gossip_exchange`. An overload of a large cluster extends it.
    pub gossip_round: Duration,
    /// A peer that hasn't answered for this long is pinged once more, and three others are asked to ping it: no round
    /// trip within a region takes that long.
    pub indirect_ping_after: Duration,
    /// Time without any answer after which a peer is suspected. It leaves the helpers time for a `gossip_help` of
    /// their own and two slow one-way trips. With the two rounds before it, the total is 0.9 s after a death.
    pub gossip_probe: Duration,
    /// A suspect that three nodes couldn't reach is down after this long: what is left of 3 s, less a
    /// tenth of a second for the news. It is the time that a paused machine has to come back and deny it.
    pub gossip_suspicion: Duration,
    /// For each of those three that is missing the suspect gets this much longer: who accuses alone is more likely to
    /// be the one in trouble.
    pub suspicion_extension: Duration,
    /// Interval at which a node compares all its knowledge with one random other node, at the cost of one datagram
    /// and its answer. It bounds the delay of lost facts. If no node answers, the node tries another one each round,
    /// and so notices when a partition has healed.
    pub gossip_exchange: Duration,
    /// A step that comes this much later than asked for says that this process didn't run, and not that others are
    /// silent. A loaded machine's scheduler delays a thread by a tenth of it.
    pub gossip_late: Duration,
    /// A voter that is down for this long gives its vote to a standby, if there is one. One that merely reboots keeps it;
    /// its successor has the log already, so that to wait longer would only leave the cluster a failure short.
    pub voter_replaced_after: Duration,
    /// Time limit for connecting to another node and authenticating it: five round trips of half a second.
    pub peer_connect_deadline: Duration,
    /// A connection on which nothing comes from another node is tried this often. Each second, the pings were a
    /// quarter of an idle leader's packets. Neither an election nor the verdict of gossip waits for them.
    pub peer_ping: Duration,
    /// One that doesn't answer that for this long is cut, and what waits for it hears so: with `peer_ping`, at most
    /// a second after the node is down. Congestion extends both.
    pub peer_silence: Duration,
    /// Pause before a node is called again that couldn't be reached. One that restarts is back within a second.
    pub peer_rest: Duration,
    /// A leader whose disk has worked on one batch for this long gives leadership away: others' disks may be better,
    /// and an election would take no longer.
    pub disk_stall_timeout: Duration,
    /// A node that starts shows its state once that has all that its log had, or after this long: an election takes
    /// no longer, and a minority shows what it knows to be agreed on.
    pub catch_up_timeout: Duration,
    /// Time limit of a stopping leader for another node to take over. With a longer limit an election would be as
    /// quick.
    pub hand_over_deadline: Duration,
    /// Pause before a snapshot of the state is tried again that found no room on the disk.
    pub snapshot_retry: Duration,
    /// Pauses before a crashed actor is started again, by crashes in a row; the last one repeats. The first is
    /// short: most crashes are one bad message.
    pub actor_backoff: [Duration; 4],
    /// This long without a crash forgets an actor's earlier ones.
    pub actor_forgiven_after: Duration,
    /// Default time limit of one actor for another actor's answer. Ten times the slowest answer seen on a loaded
    /// two-core machine.
    pub ask_deadline: Duration,
    /// Time limit for the actors to report their state when the actor tree is displayed. A user waits for the
    /// display, and a healthy actor answers in microseconds.
    pub observe_deadline: Duration,
    /// Interval at which a follower of a log checks for new lines. A user sees no delay, and ten checks a second cost
    /// nothing.
    pub log_poll: Duration,
    /// Time limit of a starting daemon for the locks that another daemon holds. A daemon that was just killed holds
    /// its locks until the kernel has cleaned up the process. A user who starts a second daemon by mistake gets the
    /// error after this time at the latest.
    pub lock_patience: Duration,
    /// Interval at which a lock held by another daemon is checked.
    pub lock_look: Duration,
    /// Time limit of an API write for its command to be applied.
    pub write_deadline: Duration,
    /// Interval at which the leader looks for work that no event announced (deadlines, retention).
    pub leader_round: Duration,
    /// Ended allocs and tasks are forgotten after this.
    pub ended_kept: Duration,
    /// Images that nothing uses, and no rollback may need, are removed after this: what is run again soon needs no pull.
    pub images_kept: Duration,
    /// Time that a node has to copy a pushed image before the next one begins too. Most images take less on a gigabit line.
    pub image_copy_patience: Duration,
    /// Interval at which unused images and leftovers are searched.
    pub collect_every: Duration,
    /// Interval at which the port mappings are checked. A manual `rm` is rare, and it only affects programs that bind
    /// a port afterwards, not running ones.
    pub datapath_every: Duration,
    /// Pause between two updates of a node's routes and names, for each step of congestion. The longest pause is small
    /// beside the timeouts of failure detection then.
    pub tables_rest: Duration,
    /// Interval at which the mesh configuration is checked. A manual `ip link delete` cuts a node off until the next
    /// check, and a check costs a millisecond.
    pub mesh_every: Duration,
    /// Interval at which the paths to other nodes are measured. A node that joins by a narrow path receives the state only after
    /// that, and a measurement takes two packets a node.
    pub mesh_paths_every: Duration,
    /// Time for the answers to one attempt of measuring paths: a round trip around the world, on a loaded machine.
    pub mesh_path_patience: Duration,
    /// While a node is about to be known by another key, others look this often which one it uses. Until they have,
    /// what it sends by the new one is dropped.
    pub mesh_key_look: Duration,
    /// Time for which a node keeps using its old key once all other nodes know the new one. Their kernels must be
    /// updated first.
    pub mesh_key_rest: Duration,
    /// A node hears from each other one at least this often: what translates addresses between them forgets after 30 s.
    pub mesh_keepalive: Duration,
    /// Time limit of a stopping daemon for its actors to end. After it the daemon exits anyway.
    pub shutdown_deadline: Duration,
    /// Time limit of the API client for a connection. A node at the other end of the world answers in half a second,
    /// and TLS doubles that.
    pub api_connect_deadline: Duration,
    /// A node that hasn't taken a client's connection for this long isn't waited for alone: the next one is tried beside
    /// it (RFC 8305 §5 has 250 ms).
    pub api_next_node: Duration,
    /// Time limit of the API client for an answer that the node has at hand.
    pub api_read_deadline: Duration,
    /// Time limit of the API client for an answer that needs a registry and a commit: `write_deadline` plus the time
    /// of a slow registry.
    pub api_write_deadline: Duration,
    /// Time limit for the TLS handshake of an API connection, for the head of each request, and for the idle time
    /// between two requests. A slow phone needs a second.
    pub api_head_deadline: Duration,
    /// Time limit for receiving a request's body: its eight megabytes over a slow line.
    pub api_body_deadline: Duration,
    /// A client that is owed bytes and takes none for this long is cut.
    pub api_stalled_after: Duration,
    /// Time limit for an answer of an ACME server.
    pub acme_request_deadline: Duration,
    /// Time limit for a certificate order. Meanwhile the server sends requests to the host from several places.
    pub acme_order_deadline: Duration,
    /// Time limit for the program that sets a DNS record. Providers take up to some minutes until all their servers have it.
    pub dns_hook_deadline: Duration,
    /// Shortest and longest pause between two questions to an issuer for the time to renew a certificate (RFC 9773 §4.3.2).
    pub renewal_info_pauses: [Duration; 2],
    /// Time before the end of an operator's own certificate from which on there is a warning: enough to buy another.
    pub own_certificate_warning: Duration,
    /// Time for which refused connections of containers are shown: until an operator who looks in the morning has seen them.
    pub refusals_shown_for: Duration,
    /// Time for which a silent client of a published UDP port keeps its replica: that of Linux' connection tracking.
    pub udp_client_idle: Duration,
    /// Pause before a step of an order: by then all nodes have the route.
    pub certificate_rest: Duration,
    /// Interval at which the leader checks for certificates that are due for renewal.
    pub certificate_round: Duration,
    /// Pauses after orders that failed in a row; the last one repeats. Let's Encrypt takes five failures an hour for
    /// a host (<https://letsencrypt.org/docs/rate-limits/>).
    pub certificate_retries: [Duration; 5],
    /// Time limit of a stopping replica for all nodes to stop routing connections to it.
    pub withdrawal_deadline: Duration,
    /// Longest delay of the answer to a node that waits for open requests with a replica. It asks again then, so that a node
    /// that hangs is noticed.
    pub open_requests_answer: Duration,
    /// First pause before the ingress is asked again for open requests with a stopping replica. Later ones are longer.
    pub open_requests_look: Duration,
    /// Time limit for each step by which a plane passes its sockets on. The longest is the stop of its actors.
    pub handover_deadline: Duration,
    /// Pause before the ingress tries again to open a port that another program has.
    pub ingress_retry: Duration,
    /// Time for one name server of the node to answer what is forwarded to it. Two of them are asked before the C
    /// library's own timeout of 5 s.
    pub dns_attempt: Duration,
    /// Time after which the node's next name server is asked as well. Answers from another continent take half of it.
    pub dns_next_server: Duration,
    /// Longest time for which an answer of another name server is remembered. A changed record is seen soon, and still a busy
    /// program asks rarely.
    pub dns_cached: Duration,
    /// The same for the answer that there is no such record: a program may wait for one that was just made.
    pub dns_absence_cached: Duration,
    /// Time after which the node's `resolv.conf` is read again, if there is a request to forward.
    pub dns_servers_kept: Duration,
    /// Time for which an unused connection to a name server stays open. Stub resolvers close theirs at once.
    pub dns_idle: Duration,
    /// Pause before the name server tries again to open its sockets. The mesh's address may appear at any moment.
    pub dns_retry: Duration,
    /// Time for which a visitor's unused connection stays open: longer than the minute after which load balancers close theirs.
    pub visitor_idle: Duration,
    /// The most that a client can add to `api_stalled_after` by the bytes that it has taken. A player with a window of 10 MB
    /// acknowledges nothing while it plays half of that.
    pub visitor_pause_max: Duration,
    /// A visitor whose request has a body is cut when none of it comes for this long. A phone in a tunnel comes out of most.
    pub visitor_upload_stalled: Duration,
    /// Time for which an unused connection stays open when the ingress ends. A client that asks within it is told to connect anew;
    /// a request that crosses with the close would be lost.
    pub visitor_parting: Duration,
    /// Longest wait of a plane that stops for the answers to open requests. New visitors wait meanwhile.
    pub visitors_answered_deadline: Duration,
    /// Longest time for which a plane that was replaced goes on with the connections that it has. WebSockets may never end.
    pub visitors_kept: Duration,
    /// Pause before the ingress looks again whether more of a PROXY header has come, or its last visitors have left.
    pub ingress_look: Duration,
    /// Time for a replica to answer an ACME challenge before the ingress does. Let's Encrypt waits for ten seconds.
    pub challenge_deadline: Duration,
    /// Time limit of the ingress for connecting to a replica. After it the ingress tries another one. Packets between
    /// nodes of one region take a hundredth of this time.
    pub replica_connect_deadline: Duration,
    /// Time for which the ingress avoids a replica that refused a connection. By then the cluster has noticed the
    /// failure as well.
    pub replica_avoided: Duration,
    /// Longest time for which the ingress holds a request while no replica is reachable. It covers a restart, a failover
    /// or a short stop-first update, and is well below the timeouts of browsers and load balancers.
    pub request_hold: Duration,
    /// Time for which an unused connection to a replica is kept. Gunicorn closes idle connections after 2 s and
    /// Node.js after 5 s. A request that crosses with the close is lost.
    pub replica_idle: Duration,
    /// Time limit for the registries to resolve the tags of a deploy. Together with `write_deadline` it stays below
    /// `api_write_deadline`, so that the client receives the reason of a failure.
    pub resolve_deadline: Duration,
    /// Time for which a new log line waits for earlier lines of other allocs. It covers the delay from a program's
    /// write until the line can be read, on a loaded machine.
    pub log_window: Duration,
    /// Time for which the reader of an ended alloc's log waits until its pipes are drained. A plane that was killed is
    /// back within a second.
    pub log_drain_deadline: Duration,
    /// Time limit of an answer for log lines that merely supplement it.
    pub log_tail_deadline: Duration,
    /// Pause in accepting API connections when the system has run out of file descriptors or memory.
    pub accept_rest: Duration,
    /// Time for an answer to leave before the actor that gives it is restarted.
    pub api_farewell: Duration,
    /// A check keeps its timeout by itself; with its double this bounds what lies around it, the runtime's answers.
    pub check_margin: Duration,
    /// Minimum interval between progress reports of an image pull: a user sees a progress bar move.
    pub pull_shown_every: Duration,
    /// Interval at which a starting daemon checks if its actors are up: a user waits for the start.
    pub startup_look: Duration,
    /// Interval at which a process returns unused memory to the system. Holding the memory of a burst for a moment
    /// does no harm, and a check costs a millisecond.
    pub memory_given_back_every: Duration,
    /// Time for which an idle thread for disk work waits for the next task. One outlasts `usage_every`.
    pub disk_thread_kept: Duration,
    /// Interval at which a service manager without a watchdog receives the node's status: an operator looks now and
    /// then.
    pub status_told_every: Duration,
    /// Time limit for a program to print its version. Programs take milliseconds. A hanging one is a separate
    /// finding.
    pub version_deadline: Duration,
    /// Time for which a run may be unhealthy before the result of its health check is reported. Most programs listen
    /// by then, and a user at a terminal begins to wonder.
    pub unready_after: Duration,
    /// More than a wall clock is ever corrected by without being set: what is less is followed at once.
    pub clock_jump_min: Duration,
    /// Time for which a change of the wall clock is reported: until an operator who looks in the morning has seen it.
    pub jump_told_for: Duration,
    /// Interval at which the node measures the resource usage of its containers. The displayed value is the mean
    /// since the last measurement. With a shorter interval the value jumps. With a longer one a new container has no
    /// numbers when its owner looks for them.
    pub usage_every: Duration,
    /// Time for which one measurement of container usage answers all requests: half of the interval of `mill top`. So
    /// any number of users costs as much as two.
    pub usage_shared_for: Duration,
    /// Lock-out times of an address with too many failed authentications, by the number of failures beyond the free
    /// ones. The last one repeats. The first ones are short because most failures are slips.
    pub lock_out: [Duration; 4],
    /// Failed authentications of an address are forgotten after this long without another; so is that a token was used
    /// from there.
    pub lock_out_forgotten_after: Duration,
    /// Shortest life that a token can be given: shorter, and it is over before it is pasted.
    pub token_life_min: Duration,
    /// Default lifetime of a join token: one day. Machines are set up within a day, and a token left lying about is
    /// useless afterwards.
    pub join_token_life: Duration,
    /// Validity period of a node's certificate. The certificate is renewed at two thirds of this period, so that a
    /// node may be switched off for a month.
    pub certificate_life: Duration,
    /// Default time for which the cluster's previous CA is trusted: time to give users and pipelines tokens with the
    /// new fingerprint.
    pub ca_kept: Duration,
    /// Time for which clients trust a CA that was replaced because a node was removed. A pipeline's token must not
    /// end soon after a machine was exchanged; after a theft `mill cert rotate-ca --keep 0s` ends the trust at once.
    pub removed_ca_kept: Duration,
    /// Interval at which a node checks if its certificate is due for renewal.
    pub certificate_look: Duration,
    /// Pause of the leader after it failed to make new keys for the cluster. The usual cause is a node that is down
    /// and hasn't reported its current key yet. The leader logs each attempt.
    pub key_rotation_rest: Duration,
    /// Time for which nodes keep encrypting gossip with the cluster's old key, and then the time for which they still
    /// accept it. A follower applies the entry with the new key within a second. A follower that takes longer than
    /// this time is declared down anyway.
    pub cluster_key_rest: Duration,
    /// Time for which a leader waits for a node that has sent nothing since the leader's daemon started. A whole
    /// cluster that is switched on comes up within this time, and nothing is moved meanwhile. The leader doesn't wait
    /// for a node that was heard and then fell silent.
    pub boot_grace: Duration,
    /// Time limit of a node for the reports of other nodes about their allocs while a user waits. A user doesn't
    /// notice the delay, and the exchange between nodes takes milliseconds.
    pub remote_query_timeout: Duration,
    /// Time for which a task's node may be down before the task counts as failed. A daemon that is being upgraded, or
    /// was killed and restarts slowly, has left its containers running. Hours of work aren't given up for that.
    pub task_lost_after: Duration,
    /// Time from the request for a renewal until a replica's lease expires. It outlasts an election and a restart of the daemon.
    pub lease_duration: Duration,
    /// Pause between two renewals of a lease.
    pub lease_renewal: Duration,
    /// Wait before a lost stop-first replica is replaced. Longer than a lease, because clocks drift and a kill takes time.
    pub lost_replica_grace: Duration,
    /// Time for which a node that is up may be without a session of the leader before it gets no more work. A connection
    /// that was lost, or a daemon that was restarted, is back sooner.
    pub session_grace: Duration,
    /// Time for which a replica that isn't healthy may wait for its node's silent daemon. An overloaded or restarted
    /// daemon is back sooner, and a deploy still ends within its deadline.
    pub unsupervised_start_deadline: Duration,
    /// Time after which healthy stateless replicas move away from a silent daemon. They get no health checks there, and
    /// their routes to other services go stale.
    pub unsupervised_deadline: Duration,
    /// Interval in which only a few unreachable nodes have their replicas replaced. Kubernetes uses the same one.
    pub replacement_interval: Duration,
    /// Time that a replica has on each node before it moves because it keeps failing, for each node that it has failed on.
    /// What fails everywhere shouldn't keep all nodes busy.
    pub failing_moves_after: Duration,
    /// Time from the join or return of a node until replicas are moved to it. A machine that restarts may do so twice, and
    /// several often join one after the other.
    pub rebalance_after: Duration,
    /// Time in which the successor of a moved replica must become healthy. Most do within seconds; large images take a while.
    pub move_deadline: Duration,
    /// Interval for checking whether a backup is due. The machine's clock may be set meanwhile.
    pub backup_look: Duration,
    /// Pause after a backup that failed. A full disk or a missing mount takes a person some minutes to mend.
    pub backup_retry: Duration,
    /// Time after which a scheduled backup that hasn't ended is reported. The first one of a large volume may take longer.
    pub backup_overdue_after: Duration,
    /// Longest pause of a volume's containers for a backup. Health checks by default give up after half a minute.
    pub backup_pause_max: Duration,
    /// Interval for looking whether all processes of a container are frozen. Most are within a millisecond.
    pub freeze_look: Duration,
    /// Time for the command that runs before a backup: a dump of some hundred gigabytes.
    pub backup_command_deadline: Duration,
    /// Interval of backups of the cluster's state in the store.
    pub state_backup_every: Duration,
    /// Interval in which the store gives up the room of forgotten backups. Each time it reads all lists of files.
    pub prune_every: Duration,
    /// Time without progress after which work with the backup store is given up: a pack of 100 MB on a line of 2 Mbit/s.
    pub store_stalled_after: Duration,
    /// Time for an answer of the backup store for which a client waits. The client's own deadline is longer.
    pub store_question_deadline: Duration,
    /// Duration of a pass after which a copy counts as close to its original.
    pub quick_pass: Duration,
    /// Pause between passes of a copy that waits for its writers to stop, and before a broken transfer goes on.
    pub transfer_rest: Duration,
    /// Time in which the upload of an import must begin.
    pub upload_begins_within: Duration,
    /// Time for which a drain avoids a node to which a volume couldn't be moved.
    pub failed_move_rest: Duration,
    /// Pauses until a loop device that is still attached counts as used. udev opens each for a moment.
    pub loop_detach_pauses: [Duration; 3],
    /// Time for which a node is down before its cloud volumes are taken from it. Its containers outlive a daemon that restarts.
    pub disk_failover_after: Duration,
    /// Time for the device of an attached cloud volume to appear. udev takes seconds while a machine boots.
    pub disk_appears_within: Duration,
    /// Interval for looking whether a device has appeared, or a node is unsealed. A service waits for that.
    pub readiness_look: Duration,
    /// Interval of the looks for problems to notify of. A problem is sent at the second look that finds it.
    pub notify_look: Duration,
    /// Time for the delivery of one notification. It is below the time that a client waits for a test.
    pub notify_deadline: Duration,
    /// Pause after a failed delivery. Mail servers lock accounts that try more often.
    pub notify_retry: Duration,
    /// Time between two points of a plot.
    pub load_step: Duration,
    /// Interval at which the requests of canaries and of a watched deploy are counted: a bad version serves so much longer.
    pub trial_look: Duration,
    /// Time before a watched deploy whose requests say which share of errors is usual.
    pub usual_errors_over: Duration,
    /// Interval at which new output and spans are fetched and shipped. Each look costs a few system calls for each alloc.
    pub ship_every: Duration,
    /// Time limit for shipping one batch.
    pub ship_deadline: Duration,
    /// Pause after a batch that wasn't taken. Output waits in its files meanwhile.
    pub ship_retry: Duration,
    /// Longest wait for a port that is forwarded. It is on the same machine.
    pub forward_connect_deadline: Duration,
    /// Pause between two requests of the console for the page that it shows.
    pub console_refresh: Duration,
    /// Shortest time between two frames of the console, so that a flood of output doesn't fill a slow link.
    pub console_frame: Duration,
    /// Time for one answer of a cloud's API.
    pub provider_deadline: Duration,
    /// Interval for asking about a provider's action. Hetzner allows 3,600 requests an hour.
    pub provider_poll: Duration,
    /// Time after which a provider's action is no longer waited for. One takes some seconds.
    pub provider_action_deadline: Duration,
    /// Pauses after failed work with a provider; the last one repeats.
    pub provider_backoff: [Duration; 5],
    /// Longest pause that a provider's rate limit causes. Its budget refills all the time, long before the reset that it names.
    pub provider_pause_max: Duration,
    /// Interval for listing a provider's servers while a node is none of them.
    pub servers_look: Duration,
    /// Interval for asking the file servers of a node's containers whether they answer, and the time that each has for it.
    pub file_server_look: Duration,
    /// Maximum difference between the clock of a joining machine and the cluster's clock. Time services keep clocks
    /// within a second. A time that is more than a minute old by one of two clocks may be in the future by the other.
    pub clock_skew_max: Duration,
    /// Interval of the server's keep-alive messages on an idle stream.
    pub api_keepalive: Duration,
    /// A stream silent for this long is dead: three keep-alives.
    pub api_silence: Duration,
    /// Pauses before a lost stream is opened again; the last one repeats. The first is what a restarted daemon
    /// needs to come up.
    pub api_reconnect_backoff: [Duration; 3],
    /// After this long without a connection the client gives a stream up: a daemon or a leader is back long
    /// before.
    pub api_reconnect_for: Duration,
}
