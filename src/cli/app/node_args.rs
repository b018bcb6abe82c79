//! Defines the options that `mill daemon`, `mill dev` and `mill halt` share.

use clap::Args;

/// Settings of a node, as typed. Each can also be set in the environment and, for `mill daemon`, in the file.
#[derive(Debug, Default, Clone, Args)]
pub struct NodeArgs {
    /// Node name (default: the hostname) [env: MILL_NODE_NAME]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,

    /// Directory for state, logs and images [env: MILL_DATA_DIR]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,

    /// Control socket of the daemon (root only) [env: MILL_SOCKET]
    #[arg(long, value_name = "PATH")]
    pub socket: Option<String>,

    /// Control socket of the data plane (root only) [env: MILL_PLANE_SOCKET]
    #[arg(long, value_name = "PATH")]
    pub plane_socket: Option<String>,

    /// How the data plane is started: `own` (by the daemon, if none is running) or `unit` (by systemd, as
    /// mill-plane.service) [env: MILL_PLANE]
    #[arg(long, value_name = "own|unit")]
    pub plane: Option<String>,

    /// Address on which the API listens [env: MILL_LISTEN]
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen: Option<String>,

    /// Address of this node for other nodes and for published ports [env: MILL_ADVERTISE]
    #[arg(long, value_name = "ADDRESS")]
    pub advertise: Option<String>,

    /// containerd to use: a socket path, `own` (managed by Mill) or `auto` (the system's if present, otherwise `own`)
    /// [env: MILL_CONTAINERD]
    #[arg(long, value_name = "PATH|own|auto")]
    pub containerd: Option<String>,

    /// Registries to access without TLS, as written in image names: `10.0.0.5:5000,reg.lan`
    /// [env: MILL_INSECURE_REGISTRIES]
    #[arg(long, value_name = "HOST,…", alias = "insecure-registry")]
    pub insecure_registries: Option<String>,

    /// Docker credential helpers for registries with expiring passwords: `REGISTRY=ecr-login` runs
    /// `docker-credential-ecr-login` on this node [env: MILL_CREDENTIAL_HELPERS]
    #[arg(long, value_name = "HOST=NAME,…")]
    pub credential_helpers: Option<String>,

    /// Registry mirrors to try first: `mirror.example.com` for Docker Hub, `ghcr.io=cache.lan/ghcr` for another
    /// registry [env: MILL_REGISTRY_MIRRORS]
    #[arg(long, value_name = "[HOST=]MIRROR,…", alias = "registry-mirror")]
    pub registry_mirrors: Option<String>,

    /// Host devices and CDI kinds that deployers may add to containers: `/dev/fuse,nvidia.com/gpu`. Other devices require an admin
    /// [env: MILL_ALLOW_DEVICES]
    #[arg(long, value_name = "PATH,…")]
    pub allow_devices: Option<String>,

    /// Capabilities that deployers may add to containers on this node: `NET_RAW,SYS_NICE`. Others require an admin
    /// [env: MILL_ALLOW_CAPABILITIES]
    #[arg(long, value_name = "NAME,…")]
    pub allow_capabilities: Option<String>,

    /// Host paths that containers may bind-mount, including subdirectories: `/srv,/var/log` [env: MILL_ALLOW_MOUNTS]
    #[arg(long, value_name = "PATH,…")]
    pub allow_mounts: Option<String>,

    /// Directory for scheduled backups of the cluster state; see `mill backup` [env: MILL_BACKUP_DIR]
    #[arg(long, value_name = "DIR")]
    pub backup_dir: Option<String>,

    /// Backup schedule, as a cron expression in the machine's time zone (default: nightly) [env: MILL_BACKUP_SCHEDULE]
    #[arg(long, value_name = "CRON")]
    pub backup_schedule: Option<String>,

    /// Number of scheduled backups to keep (default: 14) [env: MILL_BACKUP_KEEP]
    #[arg(long, value_name = "NUMBER")]
    pub backup_keep: Option<String>,

    /// File with the passphrase for scheduled backups [env: MILL_BACKUP_PASSPHRASE_FILE]
    #[arg(long, value_name = "FILE")]
    pub backup_passphrase_file: Option<String>,

    /// Parent cgroup of all containers, from the hierarchy's root. Each daemon on a machine needs its own
    /// [env: MILL_CGROUP_PARENT]
    #[arg(long, value_name = "PATH")]
    pub cgroup_parent: Option<String>,

    /// Log level, or levels per module (`info,mill_actors=debug`) [env: MILL_LOG]
    #[arg(long, value_name = "LEVEL")]
    pub log: Option<String>,

    /// Log format: `text` or `json` [env: MILL_LOG_FORMAT]
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<String>,
}
