//! Indexes and manifests, as OCI and as Docker (schema 2) write them.

use std::collections::BTreeSet;
use std::fmt;

use mill_model::{Digest, ImageRef, limits};
use serde::Deserialize;

use super::error::{InvalidImage, PullError};

/// Media types that a registry is asked to respond with.
pub(super) const ACCEPTED: &str = "application/vnd.oci.image.index.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, \
     application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.v2+json";

const INDEXES: [&str; 2] =
    ["application/vnd.oci.image.index.v1+json", "application/vnd.docker.distribution.manifest.list.v2+json"];
const MANIFESTS: [&str; 2] =
    ["application/vnd.oci.image.manifest.v1+json", "application/vnd.docker.distribution.manifest.v2+json"];

/// Docker's own type of zstd layers. containerd doesn't know it.
const DOCKER_ZSTD: &str = "application/vnd.docker.image.rootfs.diff.tar.zstd";
pub(super) const OCI_ZSTD: &str = "application/vnd.oci.image.layer.v1.tar+zstd";

/// Layers that containerd's diff service unpacks: 1.6.20 knows plain, gzip and zstd.
const LAYERS: [&str; 9] = [
    "application/vnd.oci.image.layer.v1.tar",
    "application/vnd.oci.image.layer.v1.tar+gzip",
    OCI_ZSTD,
    "application/vnd.oci.image.layer.nondistributable.v1.tar",
    "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip",
    "application/vnd.oci.image.layer.nondistributable.v1.tar+zstd",
    "application/vnd.docker.image.rootfs.diff.tar",
    "application/vnd.docker.image.rootfs.diff.tar.gzip",
    DOCKER_ZSTD,
];

/// A blob that a document names.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Descriptor {
    pub(super) media_type: String,
    pub(super) digest: Digest,
    pub(super) size: u64,
    /// For what machine; in an index only.
    pub(super) platform: Option<Platform>,
}

impl Descriptor {
    /// Type of the layer in containerd's words.
    pub(super) fn containerd_type(&self) -> &str {
        match self.media_type.as_str() {
            DOCKER_ZSTD => OCI_ZSTD,
            other => other,
        }
    }
}

/// Returns this machine's kind of CPU, as images name it.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// A kind of machine.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct Platform {
    pub(super) os: String,
    pub(super) architecture: String,
    pub(super) variant: Option<String>,
}

impl Platform {
    pub(super) fn here() -> Self {
        let architecture = architecture();
        let variant = match architecture {
            "amd64" => Some(format!("v{}", amd64_level())),
            "arm64" => Some("v8".to_owned()),
            _ => None,
        };
        Self { os: "linux".to_owned(), architecture: architecture.to_owned(), variant }
    }

    /// Returns true if an image for this platform runs on `machine`. amd64's variants are levels, each with the
    /// instructions of those below it. arm64 has one variant.
    pub(super) fn runs_on(&self, machine: &Self) -> bool {
        let same = self.os == machine.os && self.architecture == machine.architecture;
        same && match (self.variant.as_deref(), machine.architecture.as_str()) {
            (None | Some(""), _) => true,
            (Some(_), "amd64") => self.level() <= machine.level(),
            (variant, _) => machine.variant.as_deref() == variant,
        }
    }

    /// Level of an amd64 processor that the platform needs. An unknown variant needs more than there is.
    fn level(&self) -> u8 {
        match (self.architecture.as_str(), self.variant.as_deref()) {
            ("amd64", Some(variant)) if !variant.is_empty() => {
                variant.strip_prefix('v').and_then(|level| level.parse().ok()).unwrap_or(u8::MAX)
            }
            _ => 1,
        }
    }
}

/// Level of this machine's processor (x86-64 psABI, section 3.1.1). LAHF and SAHF, which belong to level 2 and can't be
/// asked for here, are in every processor with SSE 4.2.
#[cfg(target_arch = "x86_64")]
fn amd64_level() -> u8 {
    use std::arch::is_x86_feature_detected as has;
    let second = has!("cmpxchg16b") && has!("popcnt") && has!("ssse3") && has!("sse4.1") && has!("sse4.2");
    let third = has!("avx2") && has!("bmi1") && has!("bmi2") && has!("f16c") && has!("fma");
    let third = third && has!("lzcnt") && has!("movbe");
    let fourth =
        has!("avx512f") && has!("avx512bw") && has!("avx512cd") && has!("avx512dq") && has!("avx512vl");
    match (second, third, fourth) {
        (true, true, true) => 4,
        (true, true, false) => 3,
        (true, false, _) => 2,
        (false, ..) => 1,
    }
}

#[cfg(not(target_arch = "x86_64"))]
const fn amd64_level() -> u8 {
    1
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        match self.variant.as_deref() {
            None | Some("") => Ok(()),
            Some(variant) => write!(f, "/{variant}"),
        }
    }
}

/// Document that a manifest digest refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Document {
    Manifest(Manifest),
    /// The same image for several machines.
    Index(Vec<Descriptor>),
}

/// One image for one kind of machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Manifest {
    pub(super) config: Descriptor,
    /// The lowest first.
    pub(super) layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Raw {
    schema_version: u32,
    media_type: Option<String>,
    config: Option<Descriptor>,
    #[serde(default)]
    layers: Vec<Descriptor>,
    manifests: Option<Vec<Descriptor>>,
}

/// Reads a manifest or an index and checks that all of it can be used. The body's own media type counts, then
/// the header's, then its shape: registries are known to send neither.
pub(super) fn read(image: &ImageRef, header: Option<&str>, body: &[u8]) -> Result<Document, PullError> {
    let unusable =
        |reason| PullError::Unusable { image: image.clone().into(), subject: "the manifest", reason };
    let raw: Raw = serde_json::from_slice(body).map_err(|error| unusable(not_json(&error)))?;
    let media_type = raw.media_type.as_deref().or(header).unwrap_or_default();
    if raw.schema_version != 2 {
        return Err(unusable(InvalidImage::MediaType { found: format!("schema {}", raw.schema_version) }));
    }
    let known = |kinds: &[&str]| {
        kinds.contains(&media_type) || !INDEXES.iter().chain(&MANIFESTS).any(|k| *k == media_type)
    };
    match (raw.manifests, raw.config) {
        (Some(manifests), None) if known(&INDEXES) => Ok(Document::Index(manifests)),
        (None, Some(config)) if known(&MANIFESTS) => {
            let strange = raw.layers.iter().find(|layer| !LAYERS.contains(&layer.media_type.as_str()));
            if let Some(layer) = strange {
                return Err(PullError::Unusable {
                    image: image.clone().into(),
                    subject: "a layer",
                    reason: InvalidImage::MediaType { found: layer.media_type.clone() },
                });
            }
            if raw.layers.len() > limits::IMAGE_LAYERS_MAX {
                return Err(unusable(InvalidImage::Layers { found: raw.layers.len() }));
            }
            Ok(Document::Manifest(Manifest { config, layers: raw.layers }))
        }
        _ => Err(unusable(InvalidImage::MediaType { found: media_type.to_owned() })),
    }
}

/// The manifest of an index that runs on `machine`. Of several it is the one that needs the least of the processor, so that
/// most nodes run the same.
pub(super) fn choose(
    image: &ImageRef,
    index: &[Descriptor],
    machine: &Platform,
) -> Result<Descriptor, PullError> {
    let fits = |entry: &&Descriptor| {
        // Build tools list attestations as manifests for `unknown/unknown`.
        MANIFESTS.contains(&entry.media_type.as_str())
            && entry.platform.as_ref().is_none_or(|platform| platform.runs_on(machine))
    };
    let level = |entry: &&Descriptor| entry.platform.as_ref().map_or(1, Platform::level);
    index.iter().filter(fits).min_by_key(level).cloned().ok_or_else(|| {
        let offered = index.iter().filter_map(|entry| entry.platform.as_ref());
        let offered: Vec<String> =
            offered.filter(|platform| platform.os != "unknown").map(ToString::to_string).collect();
        PullError::NoSuchPlatform {
            image: image.clone().into(),
            wanted: machine.to_string(),
            found: match offered.is_empty() {
                true => "unknown platforms".to_owned(),
                false => offered.join(", "),
            },
        }
    })
}

/// Lists the manifests of an index that a Linux machine with one of these kinds of CPU may choose.
pub(super) fn for_architectures(index: &[Descriptor], architectures: &[String]) -> BTreeSet<Digest> {
    let fits = |platform: &Platform| platform.os == "linux" && architectures.contains(&platform.architecture);
    let mut digests = BTreeSet::new();
    digests
        .extend(index.iter().filter(|it| it.platform.as_ref().is_none_or(fits)).map(|it| it.digest.clone()));
    digests
}

/// Converts a JSON error. Only the position is kept, because the rest of serde's message names Rust types.
pub(super) fn not_json(error: &serde_json::Error) -> InvalidImage {
    InvalidImage::Json { line: error.line(), column: error.column() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image() -> ImageRef {
        "registry.example.com/web:v1".parse().unwrap()
    }

    fn digest(n: u8) -> String {
        format!("sha256:{}", format!("{n:02x}").repeat(32))
    }

    fn entry(n: u8, os: &str, arch: &str, variant: &str) -> String {
        let variant = match variant {
            "" => String::new(),
            v => format!(r#","variant":"{v}""#),
        };
        format!(
            r#"{{"mediaType":"{}","digest":"{}","size":7,"platform":{{"os":"{os}","architecture":"{arch}"{variant}}}}}"#,
            MANIFESTS[0],
            digest(n)
        )
    }

    #[test]
    fn the_manifest_for_this_machine_is_chosen() {
        let entries = [
            entry(1, "unknown", "unknown", ""),
            entry(2, "linux", "arm", "v7"),
            entry(3, "linux", "amd64", "v3"),
            entry(4, "linux", "amd64", ""),
            entry(5, "linux", "arm64", "v8"),
        ];
        let body = format!(r#"{{"schemaVersion":2,"manifests":[{}]}}"#, entries.join(","));
        let Document::Index(index) = read(&image(), None, body.as_bytes()).unwrap() else {
            panic!("not an index");
        };
        for (arch, variant, wanted) in [("amd64", "v4", 4), ("arm64", "v8", 5)] {
            let variant = Some(variant.to_owned());
            let machine = Platform { os: "linux".into(), architecture: arch.into(), variant };
            assert_eq!(choose(&image(), &index, &machine).unwrap().digest.to_string(), digest(wanted));
        }
        let of_arm = for_architectures(&index, &["arm64".to_owned()]);
        assert_eq!(of_arm, [digest(5).parse().unwrap()].into());
        let machine = Platform { os: "linux".into(), architecture: "riscv64".into(), variant: None };
        let error = choose(&image(), &index, &machine).unwrap_err();
        assert!(error.is_permanent());
        assert_eq!(
            error.to_string(),
            "`registry.example.com/web:v1` isn't made for this machine (linux/riscv64), only for \
             linux/arm/v7, linux/amd64/v3, linux/amd64, linux/arm64/v8"
        );
    }

    #[test]
    fn levels_of_amd64_run_on_processors_that_have_them() {
        let index: Vec<Descriptor> = ["v4", "v3", "v2"]
            .iter()
            .zip(2..)
            .map(|(variant, n)| serde_json::from_str(&entry(n, "linux", "amd64", variant)).unwrap())
            .collect();
        let on = |level: &str, index: &[Descriptor]| {
            let variant = Some(level.to_owned());
            choose(&image(), index, &Platform { os: "linux".into(), architecture: "amd64".into(), variant })
        };
        assert_eq!(on("v4", &index).unwrap().digest.to_string(), digest(4), "the least demanding");
        assert_eq!(on("v3", &index[..2]).unwrap().digest.to_string(), digest(3));
        let error = on("v2", &index[..2]).unwrap_err().to_string();
        assert!(error.ends_with("(linux/amd64/v2), only for linux/amd64/v4, linux/amd64/v3"), "{error}");
    }

    #[test]
    fn a_zstd_layer_of_dockers_type_is_one_of_ocis_to_containerd() {
        let layer = |kind: &str| format!(r#"{{"mediaType":"{kind}","digest":"{}","size":7}}"#, digest(2));
        let body = format!(
            r#"{{"schemaVersion":2,"config":{},"layers":[{}]}}"#,
            layer("c"),
            layer("application/vnd.docker.image.rootfs.diff.tar.zstd")
        );
        let Document::Manifest(manifest) = read(&image(), None, body.as_bytes()).unwrap() else {
            panic!("not a manifest");
        };
        assert_eq!(manifest.layers[0].containerd_type(), "application/vnd.oci.image.layer.v1.tar+zstd");
    }

    #[test]
    fn what_is_no_manifest_is_refused_with_the_reason() {
        let config = format!(r#"{{"mediaType":"c","digest":"{}","size":7}}"#, digest(1));
        let layer = format!(r#"{{"mediaType":"application/x-encrypted","digest":"{}","size":7}}"#, digest(2));
        let table = [
            ("{".to_owned(), "can't be read"),
            (r#"{"schemaVersion":1,"layers":[]}"#.to_owned(), "schema 1"),
            (r#"{"schemaVersion":2}"#.to_owned(), "media type is ``"),
            (
                format!(r#"{{"schemaVersion":2,"config":{config},"layers":[{layer}]}}"#),
                "application/x-encrypted",
            ),
            (format!(r#"{{"schemaVersion":2,"mediaType":"{}","config":{config}}}"#, INDEXES[0]), INDEXES[0]),
        ];
        for (body, reason) in table {
            let error = read(&image(), None, body.as_bytes()).unwrap_err();
            assert!(error.to_string().contains(reason), "{body}: {error}");
            assert!(error.is_permanent(), "{body}");
        }
    }
}
