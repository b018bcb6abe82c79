//! Builds the images and the Debian system that scenarios use, and keeps them between runs.

use std::fs;
use std::hash::{DefaultHasher, Hasher as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use super::registry::Registry;
use super::runner::Setup;
use super::tool::Tool;
use super::{Context as _, Failed, application_images, debian, images, systemd_machine};

/// Version of the image build. It changes when images are built differently, so that earlier ones aren't used.
pub(super) const IMAGES_VERSION: u32 = 11;

/// A registry's storage with all images: found from an earlier run with the same programs, else filled.
pub(super) fn prepare_images(setup: &Setup) -> Result<PathBuf, Failed> {
    let debian = setup.folder.join(format!("debian-{IMAGES_VERSION}"));
    once(&debian, |registry| debian::push_all(&debian, registry))?;
    let images = setup.folder.join(format!("images-{}", programs_hash(setup)?));
    if !images.join(DONE).exists() {
        clear_older(&setup.folder, &[&debian, &images]);
        let _ = fs::remove_dir_all(&images);
        fs::create_dir_all(&images).or_fail("a folder for images")?;
        Tool::new("cp").args(["--archive"]).args([debian.join(STORAGE), images.join(STORAGE)]).run()?;
    }
    once(&images, |registry| images::push_ours(&images, &setup.apps, registry))?;
    Ok(images.join(STORAGE))
}

/// The same with only the images of `e2e/apps`, which take seconds to build. Debian's take minutes.
pub(super) fn prepare_own_images(setup: &Setup) -> Result<PathBuf, Failed> {
    let name = format!("own-images-{}", programs_hash(setup)?);
    clear_those(&setup.folder, |other| other.starts_with("own-images-") && other != name);
    let images = setup.folder.join(name);
    once(&images, |registry| images::push_ours(&images, &setup.apps, registry))?;
    Ok(images.join(STORAGE))
}

fn programs_hash(setup: &Setup) -> Result<String, Failed> {
    let mut hasher = DefaultHasher::new();
    hasher.write(&fs::read(&setup.apps).or_fail(setup.apps.display())?);
    hasher.write_u32(IMAGES_VERSION);
    Ok(format!("{:016x}", hasher.finish()))
}

/// The storage of all images, with those of real applications added.
pub(super) fn prepare_applications(setup: &Setup, storage: &Path) -> Result<PathBuf, Failed> {
    let folder = setup.folder.join(format!("applications-{IMAGES_VERSION}-{}", application_images::VERSION));
    if !folder.join(DONE).exists() {
        clear_those(&setup.folder, |name| name.starts_with("applications-"));
        fs::create_dir_all(&folder).or_fail("a folder for images")?;
        Tool::new("cp").args(["--archive"]).args([storage, &folder.join(STORAGE)]).run()?;
    }
    once(&folder, |registry| application_images::push_all(&folder, registry))?;
    Ok(folder.join(STORAGE))
}

/// A Debian with systemd: found from an earlier run, else built.
pub(super) fn prepare_debian(setup: &Setup) -> Result<PathBuf, Failed> {
    if setup.deb.is_none() {
        return Err(Failed::because("a whole machine needs Mill's package: --deb FILE is missing"));
    }
    let base = setup.folder.join(format!("systemd-{}", systemd_machine::VERSION));
    let done = setup.folder.join(format!("systemd-{}.{DONE}", systemd_machine::VERSION));
    if !done.exists() {
        clear_those(&setup.folder, |name| name.starts_with("systemd-"));
        systemd_machine::prepare(&base)?;
        fs::write(&done, "").or_fail("the scenarios' folder")?;
    }
    Ok(base)
}

/// In a folder of images: the registry's storage, and the mark that it is whole.
const STORAGE: &str = "registry";
const DONE: &str = "done";

/// Lets `fill` push into a registry over `folder`, unless that was done before.
fn once(folder: &Path, fill: impl FnOnce(SocketAddr) -> Result<(), Failed>) -> Result<(), Failed> {
    if folder.join(DONE).exists() {
        return Ok(());
    }
    fs::create_dir_all(folder).or_fail("a folder for images")?;
    clear_those(folder, |name| name != STORAGE);
    let registry = Registry::start(folder, &folder.join(STORAGE), free_address()?)?;
    fill(registry.address())?;
    drop(registry);
    clear_those(folder, |name| name != STORAGE);
    fs::write(folder.join(DONE), "").or_fail("a folder for images")
}

/// Removes images of earlier versions of programs and harness.
fn clear_older(folder: &Path, kept: &[&Path]) {
    let is_kept = |name: &str| kept.iter().any(|kept| kept.file_name().is_some_and(|kept| kept == name));
    let of_images = |name: &str| name.starts_with("images-") || name.starts_with("debian-");
    clear_those(folder, |name| of_images(name) && !is_kept(name));
}

/// Removes folders and files of these names.
pub(super) fn clear_those(folder: &Path, wanted: impl Fn(&str) -> bool) {
    for entry in fs::read_dir(folder).into_iter().flatten().filter_map(Result::ok) {
        let path = entry.path();
        if entry.file_name().to_str().is_some_and(&wanted) {
            let _ = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        }
    }
}

fn free_address() -> Result<SocketAddr, Failed> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).or_fail("a free port")?;
    listener.local_addr().or_fail("a free port")
}
