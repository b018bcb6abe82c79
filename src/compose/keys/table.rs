//! Lists every key of the Compose specification with its shape and its rule. docs/reference/compose.md is written from it.

use super::Rule::{Error, Honoured, Ignored, Private, Warning};
use super::Shape::{
    Any, Choice, Duration, Flag, Hosts, Map, Maps, Mode, Named, Number, Pairs, Path, Size, Test, Text, Texts,
    Words,
};
use super::Short::{Form, Keys, No};
use super::{Key, Rule};
use crate::short_forms::{device, gpus, port, volume};

macro_rules! keys {
    ($($parent:literal { $($names:literal $shape:expr, $rule:expr $(, unless $harmless:expr)?;)* })*) => {
        &[$($(Key {
            parent: $parent,
            names: $names,
            shape: $shape,
            rule: $rule,
            harmless: keys!(@harmless $($harmless)?),
        },)*)*]
    };
    (@harmless) => { &[] };
    (@harmless $harmless:expr) => { &$harmless };
}

/// It means what it means in Compose.
const SAME: Rule = Honoured("");
const REMOVE: &str = "remove it";
const ONE_INTERFACE: Rule = Warning("a container has one interface for all of its networks", REMOVE);
const NO_PLUGINS: Rule = Error("Mill doesn't support Docker plugins", "use `file` or `environment`");

pub(crate) const KEYS: &[Key] = keys! {
    "" {
        "services volumes secrets configs" Named(No), SAME;
        "name" Text, Honoured("Characters that aren't valid in a host name become `-`.");
        "include" Maps(Keys(&["path"])), Honoured("Local files only.");
        "networks" Named(No), Honoured("See [Networks](compose-services.md#networks).");
        "x-mill" Any, Honoured("`availability`, `network`, `lifecycle`, `docker-socket` and `proxy-labels` apply to all services. For `context` and `environments`, see [Environments and previews](../guides/environments.md). A misspelling of these is an error, and other keys get a warning.");
        "version" Text, Ignored;
        "models" Any, Ignored;
    }
    "include" {
        "path env_file" Texts, SAME;
        "project_directory" Path, SAME;
    }
    "networks" {
        "driver" Text, Error("Mill has one kind of network", "remove it, and publish ports"), unless ["bridge", "overlay", "default", "host"];
        "internal" Flag, Private("");
        "external" Any, Private("The network needn't exist. `PROJECT_NAME` is another project's network.");
        "name" Text, Honoured("In private mode, projects that use the same name share the network.");
        "ipam" Any, Warning("containers get their addresses from the cluster's `container-network`", "remove it, and check the settings that name its subnet, such as trusted proxies");
        "driver_opts" Pairs, Honoured("Only `com.docker.network.driver.mtu`. Other options cause a warning.");
        "labels" Pairs, Ignored;
        "attachable enable_ipv4" Flag, Ignored;
        "enable_ipv6" Flag, Warning("containers reach each other only over IPv4", "published ports accept IPv6 clients anyway, and `container-ipv6` in `mill settings` lets containers connect out");
    }
    "volumes" {
        "name" Text, Honoured("Identifies the volume within its project, so the key can be renamed.");
        "external" Any, Honoured("See [External volumes](compose-volumes.md#external-volumes).");
        "driver" Text, Error("Mill doesn't support Docker plugins", "remove it to keep the data on the node"), unless ["local"];
        "driver_opts" Pairs, Honoured("`o: bind` mounts a path on the node, `type: tmpfs` a tmpfs of each container, and `type: nfs` an NFS export. Empty values are ignored. Anything else is an error.");
        "x-mill" Map(No), SAME;
        "labels" Pairs, Ignored;
    }
    "volumes.x-mill" {
        "size" Size, Honoured("Size limit. By default the volume shares the node's disk.");
        "cloud" Flag, Honoured("Uses a block volume of the cluster's cloud provider. Requires `size`.");
        "backup" Any, Honoured("Backup schedule, with the fields of `backup` in a config file. `before` runs in the first service that writes to the volume.");
        "standby" Any, Honoured("Keeps a copy on a second node, with the fields of `standby` in a config file: `{every: 5m}`.");
    }
    "secrets configs" {
        "file" Path, SAME;
        "environment name" Text, SAME;
        "template_driver" Text, NO_PLUGINS;
        "labels" Pairs, Ignored;
    }
    "secrets" {
        "external" Any, Honoured("Uses a project secret or a shared secret that was created with `mill secret set`.");
        "driver" Text, NO_PLUGINS;
        "driver_opts" Pairs, NO_PLUGINS;
    }
    "configs" {
        "content" Text, SAME;
        "external" Any, Error("Mill stores configs only as part of a project", "use `file` or `content`");
    }
    "services" {
        "image user working_dir stop_signal hostname" Text, SAME;
        "read_only init tty stdin_open" Flag, SAME;
        "group_add profiles" Texts, SAME;
        "stop_grace_period" Duration, SAME;
        "extends" Map(Keys(&["service"])), SAME;
        "healthcheck" Map(No), Honoured("See [Health checks](../guides/health-checks.md).");
        "deploy" Map(No), SAME;
        "build" Map(Keys(&["context"])), Honoured("See [Images](compose-images.md).");
        "command entrypoint" Words, Honoured("An empty `entrypoint` needs a `command`.");
        "environment" Pairs, Honoured("A service with one port gets `PORT`, unless the file or the image sets it. Dates are passed as written. A variable without a value keeps the image's.");
        "env_file" Maps(Keys(&["path"])), SAME;
        "restart" Text, Honoured("See [Services and tasks](compose-services.md#services-and-tasks).");
        "scale" Number, SAME;
        "container_name" Text, Honoured("An additional DNS name of the service within its project.");
        "depends_on" Named(No), SAME;
        "links" Texts, SAME;
        "ports" Maps(Form(port)), Honoured("See [Ports](compose-services.md#ports).");
        "expose" Texts, SAME;
        "networks" Named(No), Honoured("See [Networks](compose-services.md#networks).");
        "network_mode" Text, Honoured("`container:NAME` must be the `container_name` of a service. In mapped mode, `host` publishes the ports of `ports` and `expose`, and `service:NAME` is an error.");
        "extra_hosts" Hosts, Honoured("One address per name. `host-gateway` doesn't reach programs that listen only on the node's loopback address.");
        "volumes" Maps(Form(volume)), Honoured("See [Volumes and files](compose-volumes.md).");
        "volumes_from" Texts, Honoured("Copies the other service's mounts. `container:` is an error.");
        "tmpfs" Texts, SAME;
        "secrets configs" Maps(Keys(&["source"])), SAME;
        "storage_opt" Pairs, Honoured("Only `size`.");
        "shm_size mem_limit mem_reservation" Size, SAME;
        "cpus cpu_period cpu_quota pids_limit" Number, SAME;
        "ulimits" Named(Keys(&["soft", "hard"])), SAME;
        "sysctls" Pairs, Honoured("In mapped mode, `net.…` parameters aren't set and cause a warning.");
        "cap_add cap_drop" Texts, Honoured("An admin must deploy added capabilities first. In mapped mode, NET_RAW isn't a default, and NET_ADMIN acts on the node's network.");
        "privileged" Flag, Honoured("An admin must deploy it first.");
        "security_opt" Texts, Honoured("Only `no-new-privileges` and `apparmor`. SELinux labels aren't applied, and `seccomp` causes a warning.");
        "devices" Maps(Form(device)), Honoured("Either a device at the same path with all permissions, or a CDI kind. An admin must deploy devices first.");
        "gpus" Maps(Form(gpus)), Honoured("NVIDIA GPUs through CDI, for the service's exclusive use. `all` means one GPU.");
        "platform" Text, Honoured("Each node pulls the image for its own CPU architecture. Operating systems other than Linux are errors.");
        "pull_policy" Text, Honoured("`missing` and `never` keep the image that was last pulled or deployed. Without one, `never` needs a [local image](compose-images.md#local-images). With `build`, it decides between [a build and a pull](compose-images.md#builds).");
        "labels" Pairs, Honoured("Host labels of Traefik can [become routes](compose-volumes.md#dockers-socket). Other labels are ignored.");
        "logging" Map(No), SAME;
        "x-mill" Any, Honoured("See [The `x-mill` extension](#the-x-mill-extension).");
        "develop" Any, Ignored;
        "annotations" Pairs, Warning("Mill passes no annotations to the runtime", REMOVE);
        "attach" Flag, SAME;
        "label_file" Texts, Warning("Mill reads only `labels`", "move the labels of Traefik there");
        "pull_refresh_after" Text, Warning("Mill doesn't record the time of a pull", "use `pull_policy: always` or `missing`");
        "dns dns_search dns_opt" Texts, Private("");
        "domainname" Text, Warning("a container has one host name", "write the full name in `hostname`");
        "mac_address" Text, Warning("a container's MAC address follows from its IP address", REMOVE);
        "external_links" Texts, Warning("services of other projects are reached as `NAME.PROJECT`", "use these names");
        "cpu_shares cpu_count cpu_percent cpu_rt_period cpu_rt_runtime cpuset cgroup_parent" Text,
            Warning("Mill allocates CPU by limits and reservations", "use `cpus` and `deploy.resources.reservations`");
        "mem_swappiness memswap_limit oom_kill_disable oom_score_adj" Text,
            Warning("Mill allocates memory by limits and reservations", "use `mem_limit` and `mem_reservation`");
        "blkio_config" Any, Warning("Mill doesn't limit disk I/O", REMOVE);
        "pre_start post_start pre_stop" Maps(No), Honoured("See [Hooks](compose-services.md#hooks).");
        "pid ipc" Text,
            Error("containers can't share these namespaces with each other", "run both programs in one container"), unless ["host", "private", "shareable"];
        "uts cgroup" Text, Error("these namespace modes can't be changed", "remove it, or run the program on the node itself"), unless ["private"];
        "userns_mode" Text, Error("containers have their node's user namespace", REMOVE), unless ["host"];
        "runtime" Text, Error("containers run on runc", REMOVE), unless ["runc", "io.containerd.runc.v2", "nvidia"];
        "isolation" Text, Error("nodes run Linux", REMOVE), unless ["default"];
        "credential_spec" Any, Error("nodes run Linux", REMOVE);
        "provider use_api_socket" Any, Error("Mill doesn't provide the Docker API", "leave the service out");
        "device_cgroup_rules" Texts, Error("Mill grants access to individual devices only", "name them in `devices`");
        "models" Any, Error("Mill has no model runner", "run a server for the model as a service");
    }
    "services.extends" {
        "service" Text, SAME;
        "file" Text, SAME;
    }
    "services.build" {
        "context dockerfile dockerfile_inline target network" Text, SAME;
        "isolation" Text, Ignored;
        "provenance sbom" Text, Warning("the cluster stores no attestations", "build and push the image with `docker buildx`");
        "platforms" Texts, Honoured("The image is built for the architecture of the node that receives the deploy.");
        "args labels ssh" Pairs, SAME;
        "additional_contexts" Pairs, SAME;
        "cache_from cache_to tags entitlements no_cache_filter" Texts, SAME;
        "no_cache pull privileged" Flag, SAME;
        "shm_size" Size, SAME;
        "extra_hosts" Hosts, SAME;
        "secrets" Maps(Keys(&["source"])), SAME;
        "ulimits" Named(Keys(&["soft", "hard"])), SAME;
    }
    "services.env_file" {
        "path" Path, SAME;
        "required" Flag, SAME;
        "format" Choice(&["raw"]), SAME;
    }
    "services.depends_on" {
        "condition" Choice(&["service_started", "service_healthy", "service_completed_successfully"]), Honoured("See [Start order](compose-services.md#start-order).");
        "required" Flag, SAME;
        "restart" Flag, Honoured("See [Start order](compose-services.md#start-order).");
    }
    "services.healthcheck" {
        "test" Test, SAME;
        "disable" Flag, SAME;
        "interval timeout" Duration, SAME;
        "retries" Number, SAME;
        "start_period" Duration, Honoured("At least 30s.");
        "start_interval" Duration, Honoured("The value isn't used: a container that starts is always checked at a short interval.");
    }
    "services.pre_start" {
        "command" Words, SAME;
        "image user working_dir" Text, SAME;
        "environment" Pairs, SAME;
        "privileged" Flag, SAME;
        "per_replica" Flag, Error("a hook runs once for all replicas", REMOVE);
    }
    "services.post_start services.pre_stop" {
        "command" Words, SAME;
        "user working_dir" Text, SAME;
        "environment" Pairs, SAME;
        "privileged" Flag, Warning("a hook has the capabilities of its container", "add those that it needs with `cap_add`"), unless ["false"];
    }
    "services.ports" {
        "target" Number, SAME;
        "published host_ip" Text, SAME;
        "protocol" Choice(&["tcp", "udp"]), SAME;
        "name app_protocol" Text, Ignored;
        "mode" Text, Warning("every node opens a published port", "set `host_ip` to open it on one node"), unless ["ingress"];
    }
    "services.networks" {
        "aliases" Texts, Honoured("In mapped mode, an alias with a dot doesn't resolve, and causes a warning.");
        "ipv4_address ipv6_address" Text, Warning("a container's address belongs to its node's subnet, and changes with each update", "remove it, and use the service's name wherever a mounted file has the address");
        "link_local_ips" Texts, Error("a container's address belongs to its node's subnet, and changes with each update", "remove it, and use the service's name");
        "mac_address interface_name priority gw_priority" Text, ONE_INTERFACE;
        "driver_opts" Pairs, ONE_INTERFACE;
    }
    "services.volumes" {
        "type" Choice(&["volume", "bind", "tmpfs", "image", "cluster", "npipe"]), Honoured("`volume`, `bind` and `tmpfs`.");
        "source target" Text, SAME;
        "read_only" Flag, SAME;
        "volume tmpfs bind" Map(No), SAME;
        "image" Any, Error("Mill mounts no images", "copy its files into the service's image");
        "consistency" Text, Ignored;
        "x-mill" Map(No), SAME;
    }
    "services.volumes.x-mill" {
        "kind" Choice(&["content", "data", "host"]), Honoured("`content`, `data` or `host`, for a relative path. See [Project files and directories](../guides/mounts.md).");
        "backup" Any, Honoured("Backup schedule of a writable bind mount, with the fields of `backup` in a config file. With it, a directory outside of the project's is backed up too.");
    }
    "services.volumes.bind" {
        "create_host_path" Flag, Honoured("With `false`, a missing source is an error.");
        "propagation" Text, Honoured("Always recursive. `shared` acts as `slave` unless the container has SYS_ADMIN.");
        "selinux" Text, Ignored;
        "recursive" Text, Warning("a bind mount includes the mounts below it", REMOVE), unless ["enabled"];
    }
    "services.volumes.volume" {
        "subpath" Text, Honoured("A missing directory is created. The path can't contain symbolic links.");
        "nocopy" Flag, SAME;
        "labels" Pairs, Ignored;
    }
    "services.volumes.tmpfs" {
        "size" Size, SAME;
        "mode" Mode, SAME;
    }
    "services.secrets services.configs services.build.secrets" {
        "source target" Text, SAME;
        "uid gid" Text, Honoured("Secrets only. Configs are readable by every user.");
        "mode" Mode, SAME;
    }
    "services.ulimits services.build.ulimits" {
        "soft hard" Number, SAME;
    }
    "services.devices" {
        "source target permissions" Text, SAME;
    }
    "services.gpus services.deploy.resources.reservations.devices" {
        "driver count" Text, SAME;
        "capabilities" Texts, SAME;
        "device_ids" Texts, Honoured("Only the number of IDs is used.");
        "options" Pairs, Warning("devices are configured through CDI", REMOVE);
    }
    "services.logging" {
        "driver" Text, Warning("container logs are stored on the node", "read them with `mill logs`"), unless ["json-file", "local", "journald", "none"];
        "options" Pairs, Honoured("Only `max-size` and `max-file`.");
    }
    "services.deploy" {
        "mode" Choice(&["replicated", "global", "replicated-job", "global-job"]), Honoured("A job runs once. `global-job` is an error.");
        "replicas" Number, SAME;
        "labels" Pairs, Honoured("Same as the service's `labels`.");
        "resources placement update_config restart_policy" Map(No), SAME;
        "rollback_config" Any, Warning("a rollback follows `update_config`", REMOVE);
        "endpoint_mode" Text, Private("With `dnsrr`, the service's names resolve to its replicas."), unless ["vip"];
    }
    "services.deploy.resources" {
        "limits reservations" Map(No), SAME;
    }
    "services.deploy.resources.limits" {
        "cpus pids" Number, SAME;
        "memory" Size, SAME;
    }
    "services.deploy.resources.reservations" {
        "cpus" Number, SAME;
        "memory" Size, SAME;
        "devices" Maps(No), Honoured("Same as `gpus`.");
        "generic_resources" Any, Error("the scheduler tracks only CPU, memory and CDI devices", "use `devices`");
    }
    "services.deploy.placement" {
        "constraints" Texts, Honoured("`node.labels.NAME`, `node.hostname`, `node.role` and `node.platform.os`, with `==` or `!=`. A manager is a node with the role `primary`. Other keys are errors.");
        "preferences" Maps(No), SAME;
        "max_replicas_per_node" Number, Honoured("A start-first update doesn't count the replicas that it replaces.");
    }
    "services.deploy.placement.preferences" {
        "spread" Text, SAME;
    }
    "services.deploy.update_config" {
        "parallelism" Number, SAME;
        "order" Choice(&["start-first", "stop-first"]), Honoured("Defaults to start-first, or to stop-first if the service is in host mode or has a volume, a device or a writable bind mount.");
        "failure_action" Text, Warning("a failed update is always rolled back", REMOVE), unless ["rollback", "pause"];
        "monitor" Duration, Honoured("Begins once, when all services are updated. Defaults to 5s without a health check, else to 0s.");
        "delay max_failure_ratio" Text, Warning("an update continues when the new replicas are healthy, and is rolled back if one fails", REMOVE), unless ["0", "0s"];
    }
    "services.deploy.restart_policy" {
        "condition" Text, Honoured("Same as `restart`.");
        "max_attempts" Text, Honoured("With `condition: on-failure`.");
        "delay window" Text, Warning("the delay of a restart grows with each failure, as in Docker Compose", REMOVE);
    }
};
