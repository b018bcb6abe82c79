//! Tests of reading archives. Scenarios read those of real tools.

use std::error::Error as _;
use std::io::Write as _;

use super::*;

const HERE: &str = "linux/amd64";
const CONFIG: &str = r#"{"os": "linux", "architecture": "amd64"}"#;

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
    let listing =
        r#"[{"Config": "c.json", "Layers": ["a/layer.tar", "b/layer.tar"], "RepoTags": ["web:v1"]}]"#;
    archive(&[
        ("manifest.json", listing),
        ("c.json", CONFIG),
        ("b/layer.tar", "->../a/layer.tar"),
        ("./a/layer.tar", "files"),
    ])
}

#[test]
fn archive_of_docker_gives_the_same_compressed_image_every_time() {
    let image = read(&of_docker(), HERE).unwrap();
    let manifest: OciDocument = serde_json::from_str(&image.manifest).unwrap();
    let layers: Vec<Digest> = manifest.layers.into_iter().map(|layer| layer.digest).collect();
    assert_eq!((image.name.as_deref(), &layers[0]), (Some("web:v1"), &layers[1]));
    assert_eq!(image.read(&manifest.config.unwrap().digest, 2, 2).unwrap(), b"os");
    let layer = image.read(&layers[0], 0, u64::MAX).unwrap();
    assert_eq!(digest_of(&*layer).unwrap(), layers[0]);
    assert_eq!(io::read_to_string(MultiGzDecoder::new(&*layer)).unwrap(), "files");
    let mut zipped = GzEncoder::new(vec![], Compression::fast());
    zipped.write_all(&of_docker()).unwrap();
    assert_eq!(read(&zipped.finish().unwrap(), HERE).unwrap().manifest, image.manifest);
}

#[test]
fn index_leads_to_the_image_for_the_nodes() {
    let blob = |digit: &str, more: &str| {
        format!(r#"{{"mediaType": "", "size": 1, "digest": "sha256:{}"{more}}}"#, digit.repeat(64))
    };
    let entry = |digit, architecture| {
        blob(digit, &format!(r#", "platform": {{"os": "linux", "architecture": "{architecture}"}}"#))
    };
    let outer = format!(r#"{{"manifests": [{}]}}"#, blob("1", ""));
    let inner = format!(r#"{{"manifests": [{}, {}]}}"#, entry("9", "arm64"), entry("2", "amd64"));
    let manifest = format!(r#"{{"config": {}, "layers": []}}"#, blob("3", ""));
    let [one, two, three] = ["1", "2", "3"].map(|digit| format!("blobs/sha256/{}", digit.repeat(64)));
    let layout = archive(&[("index.json", &outer), (&one, &inner), (&two, &manifest), (&three, CONFIG)]);
    assert_eq!(read(&layout, HERE).unwrap().size(), CONFIG.len() as u64);
    let refused = read(&layout, "linux/riscv64").unwrap_err().to_string();
    assert_eq!(refused, "it is made for linux/arm64, linux/amd64, and the cluster's nodes are linux/riscv64");
}

#[test]
fn file_that_is_no_single_image_is_refused_with_the_reason() {
    let whole = of_docker();
    let cut = whole.windows(5).position(|bytes| bytes == b"files").unwrap() + 2;
    for (bytes, reason) in [
        (vec![b'x'; 2000], "no tar file"),
        (whole[..cut].to_vec(), "cut off"),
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
