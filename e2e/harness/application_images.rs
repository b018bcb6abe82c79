//! Builds the images of real applications from Debian, PyPI and npm packages.
//!
//! The packages are installed unchanged. Only the start scripts are ours; they do what those of the usual images do.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use super::images::Layout;
use super::tool::Tool;
use super::{Context as _, Failed};

/// Version of these images. It changes when they are built differently, so that earlier ones aren't used.
pub const VERSION: u32 = 1;

/// The directory that an image adds to its base.
const APP: &str = "/opt/app";

/// pip and npm get this machine's copy, so that they work behind a proxy with its own CA.
const CERTIFICATES: &str = "/etc/ssl/certs/ca-certificates.crt";

const PATH: &str = "--config.env=PATH=/opt/app/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A Debian system that images share.
struct Base {
    suite: &'static str,
    packages: &'static str,
    /// Shell commands that finish the installation.
    finish: &'static str,
    images: &'static [Image],
}

struct Image {
    name: &'static str,
    /// A shell command that fills [`APP`].
    install: &'static str,
    /// The shell script that is its command.
    start: &'static str,
    /// Options of `umoci config`.
    settings: &'static [&'static str],
}

const MEDIAWIKI_PACKAGES: &str = "mediawiki,apache2,libapache2-mod-php,php-mysql,php-gd,curl";
const MEDIAWIKI: Image = Image {
    name: "mediawiki:1.39",
    install: "",
    start: include_str!("application_images/apache.sh"),
    settings: &["--config.workingdir=/var/lib/mediawiki", "--config.stopsignal=SIGWINCH"],
};

const POSTGRES_FINISH: &str = "rm -r /etc/postgresql/* /var/lib/postgresql/*";
const POSTGRES: Image = Image {
    name: "postgres:15",
    install: "",
    start: include_str!("application_images/postgres.sh"),
    settings: &["--config.volume=/var/lib/postgresql/data", "--config.stopsignal=SIGINT"],
};

/// Synapse accepts txredisapi 1.6, but crashes with it.
const SYNAPSE: Image = Image {
    name: "synapse:1.150",
    install: "pip install --no-cache-dir --target /opt/app 'matrix-synapse[redis]==1.150.0' psycopg2-binary txredisapi==1.4.11",
    start: "exec synapse_homeserver -c /data/homeserver.yaml",
    settings: &["--config.env=PYTHONPATH=/opt/app", "--config.workingdir=/data"],
};

const NODE_RED: Image = Image {
    name: "node-red:3.1",
    install: "npm install --global --prefix /opt/app --ignore-scripts --no-audit node-red@3.1.15",
    start: "exec node-red --userDir /data flows.json",
    settings: &["--config.user=1000:1000", "--config.env=HOME=/data"],
};

const BASES: &[Base] = &[
    Base { suite: "bookworm", packages: MEDIAWIKI_PACKAGES, finish: "", images: &[MEDIAWIKI] },
    Base {
        suite: "trixie",
        packages: MEDIAWIKI_PACKAGES,
        finish: "",
        images: &[Image { name: "mediawiki:1.43", ..MEDIAWIKI }],
    },
    Base {
        suite: "bookworm",
        packages: "mariadb-server,memcached",
        finish: "rm -r /var/lib/mysql/*",
        images: &[
            Image {
                name: "mariadb:10.11",
                install: "",
                start: include_str!("application_images/mariadb.sh"),
                settings: &["--config.volume=/var/lib/mysql"],
            },
            Image {
                name: "memcached:1.6",
                install: "",
                start: "exec memcached",
                settings: &["--config.user=memcache"],
            },
        ],
    },
    Base { suite: "bookworm", packages: "postgresql", finish: POSTGRES_FINISH, images: &[POSTGRES] },
    Base {
        suite: "trixie",
        packages: "postgresql",
        finish: POSTGRES_FINISH,
        images: &[Image { name: "postgres:17", ..POSTGRES }],
    },
    Base {
        suite: "bookworm",
        packages: "python3-pip,curl",
        finish: "",
        images: &[
            SYNAPSE,
            Image {
                name: "synapse:1.160",
                install: "pip install --no-cache-dir --target /opt/app 'matrix-synapse[redis]==1.160.0' psycopg2-binary txredisapi==1.4.11",
                ..SYNAPSE
            },
        ],
    },
    Base {
        suite: "bookworm",
        packages: "npm,ca-certificates,curl",
        finish: "",
        images: &[
            NODE_RED,
            Image {
                name: "node-red:4.0",
                install: "npm install --global --prefix /opt/app --ignore-scripts --no-audit node-red@4.0.9",
                ..NODE_RED
            },
        ],
    },
    Base {
        suite: "bookworm",
        packages: "mosquitto,mosquitto-clients,influxdb,influxdb-client",
        finish: "",
        images: &[
            Image {
                name: "mosquitto:2.0",
                install: "",
                start: "exec mosquitto -c /etc/mosquitto/mosquitto.conf",
                settings: &[],
            },
            Image {
                name: "influxdb:1.6",
                install: "",
                start: "exec influxd",
                settings: &["--config.volume=/var/lib/influxdb"],
            },
        ],
    },
];

/// Builds all images in `folder`, and pushes them.
///
/// # Errors
/// A package can't be installed, a tool is missing, or the registry refuses.
pub fn push_all(folder: &Path, registry: SocketAddr) -> Result<(), Failed> {
    let (root, layout_folder) = (folder.join("root"), folder.join("oci"));
    for base in BASES {
        base.install(&root)?;
        let layout = Layout::create(&layout_folder)?;
        layout.empty("base")?;
        layout.insert("base", &root, "/")?;
        base.images.iter().try_for_each(|image| image.push(&root, &layout, registry))?;
        [&root, &layout_folder].into_iter().try_for_each(fs::remove_dir_all).or_fail("an image's files")?;
    }
    Ok(())
}

impl Base {
    fn install(&self, root: &Path) -> Result<(), Failed> {
        Tool::isolated()
            .args(["mmdebstrap", "--variant=minbase", "--quiet"])
            .args([&format!("--include={}", self.packages), self.suite])
            .args([root])
            .run()?;
        run_in(root, self.finish)
    }
}

impl Image {
    fn push(&self, root: &Path, layout: &Layout, registry: SocketAddr) -> Result<(), Failed> {
        let within = |path: &str| root.join(path.trim_start_matches('/'));
        if !self.install.is_empty() {
            fs::copy(CERTIFICATES, within(CERTIFICATES)).or_fail(CERTIFICATES)?;
            run_in(root, self.install)?;
        }
        fs::create_dir_all(within(APP)).or_fail(APP)?;
        fs::write(within(APP).join("start"), self.start).or_fail("a start script")?;
        let command = [PATH, "--config.cmd=sh", "--config.cmd=/opt/app/start"];
        layout.derive("base", "image", &[&command, self.settings].concat())?;
        layout.insert("image", &within(APP), APP)?;
        layout.push("image", registry, self.name)?;
        fs::remove_dir_all(within(APP)).or_fail(APP)
    }
}

fn run_in(root: &Path, script: &str) -> Result<(), Failed> {
    Tool::isolated().args(["chroot"]).args([root]).args(["sh", "-ec", script]).run().map(drop)
}
