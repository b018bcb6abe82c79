//! Finds the image for the nodes' platform in an archive that may have several.
//!
//! # Why
//! With containerd's image store, `docker save` writes two lists. `manifest.json` names one platform, normally the laptop's.
//! `index.json` names all, including those that were never pulled and so have no data in the archive.

use std::collections::{BTreeMap, BTreeSet};

use mill_model::Digest;
use serde::Deserialize;

use super::{ArchiveError, Members};

/// Levels of indexes that are followed. Builders write two.
const INDEX_DEPTH_MAX: usize = 4;

/// The platform under which builders list attestations.
const ATTESTATION: &str = "unknown/unknown";

/// The files of one image within its archive.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Listing {
    pub(super) config: String,
    pub(super) layers: Vec<String>,
    pub(super) repo_tags: Option<Vec<String>>,
}

/// An index or a manifest.
#[derive(Deserialize)]
pub(super) struct OciDocument {
    #[serde(default)]
    manifests: Vec<Descriptor>,
    pub(super) config: Option<Descriptor>,
    #[serde(default)]
    pub(super) layers: Vec<Descriptor>,
}

/// A blob that an index or a manifest names.
#[derive(Deserialize)]
pub(super) struct Descriptor {
    pub(super) digest: Digest,
    platform: Option<Platform>,
}

/// An image's config has these fields too.
#[derive(Deserialize)]
struct Platform {
    os: String,
    architecture: String,
    variant: Option<String>,
}

struct Search<'a> {
    members: &'a Members,
    wanted: &'a str,
    /// The images for that platform, by their variant and then their config. The first variant needs the least of a CPU.
    matches: BTreeMap<String, BTreeMap<String, Listing>>,
    other_platforms: BTreeSet<String>,
    is_incomplete: bool,
    visited: BTreeSet<Digest>,
}

pub(super) fn for_platform(members: &Members, wanted: &str) -> Result<Listing, ArchiveError> {
    let mut search = Search {
        members,
        wanted,
        matches: BTreeMap::new(),
        other_platforms: BTreeSet::new(),
        is_incomplete: false,
        visited: BTreeSet::new(),
    };
    let listings: Option<Vec<Listing>> = optional(members.document("manifest.json"))?;
    let has_listings = listings.is_some();
    let names = match listings.as_deref() {
        Some([only]) => only.repo_tags.clone(),
        _ => None,
    };
    listings.into_iter().flatten().try_for_each(|listing| search.consider(listing))?;
    if search.matches.is_empty() {
        match members.document("index.json") {
            Err(ArchiveError::Missing(_)) if has_listings => {}
            index => search.visit(index?, INDEX_DEPTH_MAX)?,
        }
    }
    let listing = search.conclude()?;
    Ok(Listing { repo_tags: listing.repo_tags.or(names), ..listing })
}

impl Search<'_> {
    fn visit(&mut self, document: OciDocument, levels_left: usize) -> Result<(), ArchiveError> {
        if let Some(config) = &document.config {
            let layers: Vec<String> = document.layers.iter().map(Descriptor::path).collect();
            let config = config.path();
            if layers.iter().chain([&config]).any(|name| self.members.get(name).is_err()) {
                self.is_incomplete = true;
                return Ok(());
            }
            return self.consider(Listing { config, layers, repo_tags: None });
        }
        for entry in document.manifests {
            if let Some(other) =
                entry.platform.as_ref().map(Platform::name).filter(|name| name != self.wanted)
            {
                self.other_platforms.insert(other);
            } else if levels_left > 0 && self.visited.insert(entry.digest.clone()) {
                match optional(self.members.document(&entry.path()))? {
                    Some(document) => self.visit(document, levels_left - 1)?,
                    None => self.is_incomplete = true,
                }
            }
        }
        Ok(())
    }

    fn consider(&mut self, listing: Listing) -> Result<(), ArchiveError> {
        let platform: Platform = self.members.document(&listing.config)?;
        if platform.name() == self.wanted {
            let images = self.matches.entry(platform.variant.unwrap_or_default()).or_default();
            images.entry(listing.config.clone()).or_insert(listing);
        } else {
            self.other_platforms.insert(platform.name());
        }
        Ok(())
    }

    fn conclude(mut self) -> Result<Listing, ArchiveError> {
        self.other_platforms.remove(ATTESTATION);
        let wanted = self.wanted.to_owned();
        match self.matches.pop_first() {
            Some((_, images)) if images.len() > 1 => Err(ArchiveError::Count(images.len())),
            Some((_, images)) => images.into_values().next().ok_or(ArchiveError::Count(0)),
            None if self.is_incomplete => Err(ArchiveError::Incomplete(wanted)),
            None if self.other_platforms.is_empty() => Err(ArchiveError::Count(0)),
            None => {
                Err(ArchiveError::Platform { found: Vec::from_iter(self.other_platforms).join(", "), wanted })
            }
        }
    }
}

impl Descriptor {
    fn path(&self) -> String {
        format!("blobs/sha256/{}", self.digest.hex())
    }
}

impl Platform {
    fn name(&self) -> String {
        format!("{}/{}", self.os, self.architecture)
    }
}

fn optional<T>(document: Result<T, ArchiveError>) -> Result<Option<T>, ArchiveError> {
    match document {
        Err(ArchiveError::Missing(_)) => Ok(None),
        document => document.map(Some),
    }
}
