//! Tests of reading archives. Scenarios read those of real tools.

use std::error::Error as _;
use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;

use super::*;

const HERE: &str = "linux/amd64";

/// A content that begins with `->` is a link.
fn archive(members: &[(&str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(vec![]);
    for (name, content) in members {
        let mut header = tar::Header::new_gnu();
        header.set_size(if content.starts_with("->") { 0 } else { content.len() as u64 });
        match content.strip_prefix("->") {
            Some(target) => {
                header.set_entry_type(tar::EntryType::Symlink);
                builder.append_link(&mut header, name, target).unwrap();
            }
            None => builder.append_data(&mut header, name, content.as_bytes()).unwrap(),
        }
    }
    builder.into_inner().unwrap()
}

fn read(bytes: &[u8], platform: &str) -> Result<LocalImage, ArchiveError> {
    LocalImage::from_file(spool(bytes).unwrap(), platform)
}

fn of_docker() -> Vec<u8> {
    let diff_id = digest_of(&b"files"[..]).unwrap();
    let config = json!({"os": "linux", "architecture": "amd64", "rootfs": {"diff_ids": [diff_id, diff_id]}});
    let listing =
        r#"[{"Config": "c.json", "Layers": ["a/layer.tar", "b/layer.tar"], "RepoTags": ["web:v1"]}]"#;
    archive(&[
        ("manifest.json", listing),
        ("c.json", &config.to_string()),
        ("b/layer.tar", "->../a/layer.tar"),
        ("./a/layer.tar", "files"),
    ])
}

#[test]
fn archive_of_docker_gives_the_same_compressed_image_every_time() {
    let compress = |image: &LocalImage| compress_all(&Vec::from_iter(&image.layers)).unwrap();
    let image = read(&of_docker(), HERE).unwrap();
    let layers = compress(&image);
    assert_eq!((image.name.as_deref(), &layers[0].descriptor), (Some("web:v1"), &layers[1].descriptor));
    let layer = layers[0].read(0, u64::MAX).unwrap();
    assert_eq!(layers[0].read(2, 3).unwrap(), layer[2..5]);
    assert_eq!(digest_of(&*layer).unwrap(), layers[0].descriptor.digest);
    assert_eq!(digest_of(MultiGzDecoder::new(&*layer)).unwrap(), image.layers[0].diff_id);

    let mut zipped = GzEncoder::new(vec![], Compression::fast());
    zipped.write_all(&of_docker()).unwrap();
    assert_eq!(compress(&read(&zipped.finish().unwrap(), HERE).unwrap())[0].descriptor, layers[0].descriptor);
}

/// An archive of Docker with containerd's image store, on a machine of the first platform. A platform that ends with `?` is
/// listed without its data. Each config is also the image's only layer.
fn of_several(platforms: &[&str]) -> Vec<u8> {
    let mut members = vec![];
    let mut blob = |document: serde_json::Value, has_data: bool| {
        let digest = digest_of(document.to_string().as_bytes()).unwrap();
        members.extend(has_data.then(|| (format!("blobs/sha256/{}", digest.hex()), document.to_string())));
        digest
    };
    let mut entries = vec![];
    let mut configs = vec![];
    for text in platforms {
        let mut parts = text.trim_end_matches('?').split('/');
        let platform = json!({"os": parts.next(), "architecture": parts.next(), "variant": parts.next()});
        let mut config = platform.clone();
        config["rootfs"] = json!({"diff_ids": [digest_of(io::empty()).unwrap()]});
        let config = blob(config, !text.ends_with('?'));
        let manifest = json!({"config": {"digest": config}, "layers": [{"digest": config}]});
        entries.push(json!({"digest": blob(manifest, !text.ends_with('?')), "platform": platform}));
        configs.push(format!("blobs/sha256/{}", config.hex()));
    }
    let index = json!({"manifests": [{"digest": blob(json!({"manifests": entries}), true)}]});
    let listing = json!([{"Config": configs[0], "Layers": [configs[0]], "RepoTags": ["web:v1"]}]);
    members.push(("index.json".to_owned(), index.to_string()));
    members.push(("manifest.json".to_owned(), listing.to_string()));
    archive(&members.iter().map(|(name, content)| (name.as_str(), content.as_str())).collect::<Vec<_>>())
}

#[test]
fn archive_of_several_platforms_gives_the_image_that_all_nodes_run() {
    let all =
        of_several(&["linux/arm64/v8", "linux/amd64/v3", "unknown/unknown", "linux/amd64", "linux/s390x?"]);
    for (wanted, variant) in [(HERE, None), ("linux/arm64", Some("v8"))] {
        let image = read(&all, wanted).unwrap();
        let config = image.config.read(0, u64::MAX).unwrap();
        let config: serde_json::Value = serde_json::from_slice(&config).unwrap();
        assert_eq!(format!("linux/{}", config["architecture"].as_str().unwrap()), wanted);
        assert_eq!((config["variant"].as_str(), image.name.as_deref()), (variant, Some("web:v1")));
    }
    let refusal = |wanted| read(&all, wanted).unwrap_err().to_string();
    assert_eq!(refusal("linux/s390x"), "it lists an image for linux/s390x, but lacks its data");
    assert_eq!(
        refusal("linux/riscv64"),
        "it is built for linux/amd64, linux/arm64, linux/s390x, and the cluster's nodes are linux/riscv64"
    );
}

#[test]
fn file_that_is_no_single_image_is_refused_with_the_reason() {
    let whole = of_docker();
    let cut = whole.windows(5).position(|bytes| bytes == b"files").unwrap() + 2;
    for (bytes, reason) in [
        (vec![b'x'; 2000], "isn't a tar archive"),
        (whole[..cut].to_vec(), "truncated"),
        (archive(&[("etc/passwd", "root")]), "no `index.json`"),
        (archive(&[("manifest.json", "[]")]), "0 images"),
        (archive(&[("manifest.json", "{")]), "`manifest.json` can't be read"),
    ] {
        let error = read(&bytes, HERE).unwrap_err();
        let refused = format!("{error}: {}", error.source().map(ToString::to_string).unwrap_or_default());
        assert!(refused.contains(reason), "{refused}");
    }
    assert!(matches!(read(&whole, "linux/arm64"), Err(ArchiveError::Platform { .. })));
}
