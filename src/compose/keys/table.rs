//! Lists every key of the Compose specification with its shape and its rule. docs/compose.md is written from it.

use super::Rule::{Error, Honoured, Ignored, Warning};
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
const NO_ADDRESSES: Rule =
    Error("containers have no addresses of their own", "remove it, and use the service's name");
const NO_PLUGINS: Rule = Error("Mill has no plugins of Docker", "use `file` or `environment`");

pub(crate) const KEYS: &[Key] = keys! {
    "" {
        "services volumes secrets configs" Named(No), SAME;
        "name" Text, Honoured("Characters that a host name can't have become `-`.");
        "include" Maps(Keys(&["path"])), Honoured("Local files only.");
        "networks" Named(No), Honoured("They don't separate, and a warning says so: all services reach each other. `allow` of `x-mill` closes a service.");
        "version" Text, Ignored;
        "models" Any, Ignored;
    }
    "include" {
        "path env_file" Texts, SAME;
        "project_directory" Path, SAME;
    }
    "networks" {
        "driver" Text, Error("containers share their node's network", "remove it, and publish ports"), unless ["bridge", "overlay", "default", "host"];
        "internal" Flag, Warning("its services reach the internet all the same", "the node's firewall can prevent that");
        "external" Any, Warning("services of other projects are reached as `NAME.PROJECT`", "use these names");
        "name" Text, Ignored;
        "ipam" Any, Ignored;
        "driver_opts labels" Pairs, Ignored;
        "attachable enable_ipv4 enable_ipv6" Flag, Ignored;
    }
    "volumes" {
        "name" Text, Honoured("It identifies the volume within its project, so the key can be renamed.");
        "external" Any, Error("a volume belongs to its project, and Docker's aren't Mill's", "remove it, and copy the data by `mill volume import PROJECT/NAME --docker VOLUME`");
        "driver" Text, Error("Mill has no plugins of Docker", "remove it to keep the data on the node"), unless ["local"];
        "driver_opts" Pairs, Honoured("`o: bind` is a path of the node, `type: tmpfs` an ephemeral volume, and `type: nfs` a file server's. Others are errors.");
        "x-mill" Map(No), SAME;
        "labels" Pairs, Ignored;
    }
    "volumes.x-mill" {
        "size" Size, Honoured("Without it the volume shares the node's disk.");
        "cloud" Flag, Honoured("A block volume of the cluster's provider. It needs a `size`.");
    }
    "secrets configs" {
        "file" Path, SAME;
        "environment name" Text, SAME;
        "template_driver" Text, NO_PLUGINS;
        "labels" Pairs, Ignored;
    }
    "secrets" {
        "external" Any, Honoured("A secret of the project, or a shared one, that `mill secret set` has made.");
        "driver" Text, NO_PLUGINS;
        "driver_opts" Pairs, NO_PLUGINS;
    }
    "configs" {
        "content" Text, SAME;
        "external" Any, Error("Mill keeps no configs apart from projects", "use `file` or `content`");
    }
    "services" {
        "image user working_dir stop_signal hostname" Text, SAME;
        "read_only init tty" Flag, SAME;
        "group_add profiles" Texts, SAME;
        "stop_grace_period" Duration, SAME;
        "extends" Map(Keys(&["service"])), SAME;
        "healthcheck" Map(No), Honoured("An unhealthy container is started again; Docker only marks it. Without one the image's holds, else the first port.");
        "deploy" Map(No), SAME;
        "build" Map(Keys(&["context"])), Honoured("See *Images*.");
        "command entrypoint" Words, Honoured("An empty `entrypoint` needs a `command`.");
        "environment" Pairs, Honoured("`PORT` is the first port unless it is set. Dates stay as they are written.");
        "env_file" Maps(Keys(&["path"])), SAME;
        "restart" Text, Honoured("See *Services and tasks*.");
        "scale" Number, SAME;
        "container_name" Text, Honoured("A further name by which the project's containers find it.");
        "depends_on" Named(No), Honoured("`service_started` waits until it is healthy as well.");
        "links" Texts, SAME;
        "ports" Maps(Form(port)), Honoured("See *Ports*.");
        "expose" Texts, SAME;
        "networks" Named(No), SAME;
        "network_mode" Text, Honoured("With `host`, the ports of `ports` and `expose` are published. `none`, `service:` and `container:` are errors.");
        "extra_hosts" Hosts, Honoured("A name has one address. Programs that listen on the node's loopback alone aren't reached at `host-gateway`.");
        "volumes" Maps(Form(volume)), Honoured("See *Volumes and files*.");
        "volumes_from" Texts, Honoured("As if these volumes were written out. `container:` is an error.");
        "tmpfs" Texts, Honoured("An ephemeral volume, which is on disk. Of its options only `size` counts.");
        "secrets configs" Maps(Keys(&["source"])), SAME;
        "storage_opt" Pairs, Honoured("Only `size`.");
        "shm_size mem_limit mem_reservation" Size, SAME;
        "cpus cpu_period cpu_quota pids_limit" Number, SAME;
        "ulimits" Named(Keys(&["soft", "hard"])), SAME;
        "sysctls" Pairs, Honoured("`net.…` is the node's, and gets a warning.");
        "cap_add cap_drop" Texts, Honoured("An admin has to deploy further capabilities first. NET_RAW isn't among the defaults.");
        "privileged" Flag, Honoured("An admin has to deploy it first.");
        "security_opt" Texts, Honoured("`no-new-privileges`. Labels and AppArmor aren't used, and `seccomp` gets a warning.");
        "devices" Maps(Form(device)), Honoured("At the same path, with all permissions; or by their CDI kind. An admin has to deploy them first.");
        "gpus" Maps(Form(gpus)), Honoured("NVIDIA's, by CDI. The service has them for itself, and `all` is one.");
        "platform" Text, Honoured("Each node takes the image for its own processor. Other systems than Linux are errors.");
        "pull_policy" Text, Honoured("A tag is resolved at each deploy. Any other than `build` and `never` pulls an `image` instead of building it.");
        "labels" Pairs, Honoured("Host names for Traefik and Caddy get a warning with the line that does the same. Others aren't used.");
        "logging" Map(No), SAME;
        "x-mill" Any, Honoured("See *Mill's own fields*.");
        "develop annotations" Any, Ignored;
        "attach stdin_open" Flag, Ignored;
        "label_file" Texts, Ignored;
        "pull_refresh_after" Text, Ignored;
        "dns dns_search dns_opt" Texts, Warning("the node's name servers are asked", "set them on the nodes");
        "domainname" Text, Warning("a container has one host name", "write all of it into `hostname`");
        "mac_address" Text, Warning("containers share their node's network", REMOVE);
        "external_links" Texts, Warning("services of other projects are reached as `NAME.PROJECT`", "use these names");
        "cpu_shares cpu_count cpu_percent cpu_rt_period cpu_rt_runtime cpuset cgroup_parent" Text,
            Warning("Mill shares processors by ceilings and reservations", "use `cpus` and `deploy.resources.reservations`");
        "mem_swappiness memswap_limit oom_kill_disable oom_score_adj" Text,
            Warning("Mill shares memory by ceilings and reservations", "use `mem_limit` and `mem_reservation`");
        "blkio_config" Any, Warning("Mill doesn't limit the speed of disks", REMOVE);
        "pre_start" Any, Error("Mill has no hooks", "make it a service, and wait for it with `condition: service_completed_successfully`");
        "post_start pre_stop" Any, Error("Mill has no hooks", "run it in the service's `command`");
        "pid ipc uts userns_mode cgroup" Text,
            Error("containers have namespaces of their own", "remove it, or run the program on the node itself"), unless ["private", "shareable"];
        "runtime" Text, Error("containers run on runc", "remove it; `gpus` gives a service a graphics card"), unless ["runc", "io.containerd.runc.v2"];
        "isolation" Text, Error("nodes run Linux", REMOVE), unless ["default"];
        "credential_spec" Any, Error("nodes run Linux", REMOVE);
        "provider use_api_socket" Any, Error("there is no Docker to talk to", "leave the service out");
        "device_cgroup_rules" Texts, Error("Mill grants single devices", "name them in `devices`");
        "models" Any, Error("Mill runs no models by itself", "run a server for the model as a service");
    }
    "services.extends" {
        "service" Text, SAME;
        "file" Text, SAME;
    }
    "services.build" {
        "context dockerfile dockerfile_inline target network" Text, SAME;
        "isolation provenance sbom" Text, Ignored;
        "platforms" Texts, Honoured("It is built for the nodes.");
        "args labels ssh" Pairs, SAME;
        "additional_contexts" Pairs, Honoured("`service:` is an error.");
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
        "condition" Choice(&["service_started", "service_healthy", "service_completed_successfully"]), SAME;
        "required" Flag, SAME;
        "restart" Flag, Warning("a service isn't started again with its dependency", "`mill restart` does it");
    }
    "services.healthcheck" {
        "test" Test, SAME;
        "disable" Flag, SAME;
        "interval timeout" Duration, SAME;
        "retries" Number, SAME;
        "start_period" Duration, Honoured("At least 30s.");
        "start_interval" Duration, Ignored;
    }
    "services.ports" {
        "target" Number, SAME;
        "published host_ip" Text, SAME;
        "protocol" Choice(&["tcp", "udp"]), SAME;
        "name mode app_protocol" Text, Ignored;
    }
    "services.networks" {
        "aliases" Texts, Honoured("Names with a dot get a warning.");
        "ipv4_address ipv6_address" Text, NO_ADDRESSES;
        "link_local_ips" Texts, NO_ADDRESSES;
        "mac_address interface_name priority gw_priority" Text, Ignored;
        "driver_opts" Pairs, Ignored;
    }
    "services.volumes" {
        "type" Choice(&["volume", "bind", "tmpfs", "image", "cluster", "npipe"]), Honoured("`volume`, `bind` and `tmpfs`.");
        "source target" Text, SAME;
        "read_only" Flag, SAME;
        "volume tmpfs" Map(No), SAME;
        "bind image consistency" Any, Ignored;
    }
    "services.volumes.volume" {
        "subpath" Text, Error("a volume is mounted whole", "give each directory a volume of its own");
        "nocopy" Flag, SAME;
        "labels" Pairs, Ignored;
    }
    "services.volumes.tmpfs" {
        "size" Size, SAME;
        "mode" Any, Warning("it belongs to the container's user", REMOVE);
    }
    "services.secrets services.configs services.build.secrets" {
        "source target" Text, SAME;
        "uid gid" Text, Honoured("Of secrets. Every user can read a config.");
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
        "device_ids" Texts, Honoured("Only their number counts.");
        "options" Pairs, Ignored;
    }
    "services.logging" {
        "driver" Text, Warning("output stays on the node", "`mill logs` shows it"), unless ["json-file", "local", "journald", "none"];
        "options" Pairs, Ignored;
    }
    "services.deploy" {
        "mode" Choice(&["replicated", "global", "replicated-job", "global-job"]), Honoured("A job runs once. `global-job` is an error.");
        "replicas" Number, SAME;
        "labels" Pairs, Honoured("As the service's.");
        "resources placement update_config restart_policy" Map(No), SAME;
        "rollback_config" Any, Ignored;
        "endpoint_mode" Text, Warning("a service has one address", REMOVE), unless ["vip"];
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
        "devices" Maps(No), Honoured("As `gpus`.");
        "generic_resources" Any, Error("nodes count processors, memory and CDI devices", "use `devices`");
    }
    "services.deploy.placement" {
        "constraints" Texts, Honoured("`node.labels.NAME == VALUE`, `node.hostname == NAME` and `node.platform.os == linux`. Others are errors.");
        "preferences" Maps(No), SAME;
        "max_replicas_per_node" Number, Warning("replicas are spread evenly, without a limit", "`mode: global` runs one on each node");
    }
    "services.deploy.placement.preferences" {
        "spread" Text, SAME;
    }
    "services.deploy.update_config" {
        "parallelism" Number, SAME;
        "order" Choice(&["start-first", "stop-first"]), Honoured("Without it start-first, unless the service has a volume, a device or a path that it writes to.");
        "failure_action" Text, Warning("a failed update is always rolled back", REMOVE), unless ["rollback", "pause"];
        "delay monitor max_failure_ratio" Text, Ignored;
    }
    "services.deploy.restart_policy" {
        "condition" Text, Honoured("As `restart`.");
        "delay max_attempts window" Text, Ignored;
    }
};
