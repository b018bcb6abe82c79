//! Writes an rpm package with the files of the Debian package.

use rpm::{BuildConfig, CompressionWithLevel, Dependency, FileOptions, PackageBuilder, Scriptlet};

use super::contents::{Contents, DOC_DIRECTORY, PROGRAM_MODE, ZSH_COMPLETION};
use super::{DESCRIPTION, RELEASE, SUMMARY, VERSION, ZSTD_LEVEL};

const REQUIRES: [&str; 6] = [
    "ca-certificates",
    "(containerd or containerd.io)",
    "e2fsprogs",
    "(runc or containerd.io)",
    "systemd",
    "util-linux",
];

const FEDORA_ZSH_COMPLETION: &str = "/usr/share/zsh/site-functions/_mill";

pub(super) fn pack(contents: Contents) -> Result<Vec<u8>, rpm::Error> {
    let config = BuildConfig::v4()
        .compression(CompressionWithLevel::Zstd(ZSTD_LEVEL))
        .source_date(u32::try_from(contents.modified).unwrap_or(u32::MAX));
    // rpm names both architectures as Rust does.
    let mut builder =
        PackageBuilder::new("mill", VERSION, env!("CARGO_PKG_LICENSE"), std::env::consts::ARCH, SUMMARY);
    let script = |text: &str| Scriptlet::new(text).prog(vec!["/bin/sh"]);
    builder
        .using_config(config)
        .release(RELEASE)
        .description(DESCRIPTION)
        .recommends(Dependency::any("nftables"))
        .post_install_script(script(include_str!("rpm-post")))
        .pre_uninstall_script(script(include_str!("rpm-preun")))
        .post_uninstall_script(script(include_str!("rpm-postun")));
    for name in REQUIRES {
        builder.requires(Dependency::any(name));
    }
    if let Some(glibc) = contents.glibc {
        builder
            .requires(Dependency::greater_eq("glibc", glibc.to_string()))
            .requires(Dependency::any("libgcc"));
    }

    // The other directories belong to the system's packages.
    for directory in
        contents.directories().into_iter().filter(|path| path.split('/').any(|name| name == "mill"))
    {
        builder.with_dir_entry(FileOptions::dir(directory).permissions(PROGRAM_MODE))?;
    }
    for file in contents.files {
        let path = if file.path == ZSH_COMPLETION { FEDORA_ZSH_COMPLETION } else { &file.path };
        let mut options = FileOptions::new(path).permissions(file.mode);
        if file.is_config() {
            options = options.config().noreplace();
        } else if path.starts_with(DOC_DIRECTORY) || path.starts_with("/usr/share/man/") {
            options = options.doc();
        }
        builder.with_file_contents(file.content, options)?;
    }

    let mut package = vec![];
    builder.build()?.write(&mut package)?;
    Ok(package)
}
