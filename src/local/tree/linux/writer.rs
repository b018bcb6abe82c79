//! Writes entries below a directory, in any order, and never outside of it.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mill_model::Bytes;
use mill_model::limits::TREE_SYNC_BLOCK_BYTES;
use mill_model::volume::reservable;
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

use super::{attribute_names, is_own_attribute, open, path_of};
use crate::files::has_reflinks;
use crate::host;
use crate::tree::{Attributes, Entry, EntryWriter, Kind, Ownership, at, relative};

/// The smallest hole of common file systems.
pub const PAGE_BYTES: usize = 4096;

/// Bytes between two looks at the disk's free room.
const ROOM_CHECK_BYTES: usize = 4 << 20;

/// Counts the temporary files of this process, to give each its own name.
static DRAFTS: AtomicU64 = AtomicU64::new(0);

#[derive(Debug)]
pub struct TreeWriter {
    root: File,
    ownership: Ownership,
    keeps_root: bool,
    /// True if the file system has reflinks. `None` until that is needed.
    has_reflinks: Option<bool>,
    /// Bytes since the last look at the disk. `None` if the disk may be filled.
    unchecked: Option<usize>,
    /// The directory of the last entry, which is mostly that of the next.
    parent: Option<(PathBuf, Arc<File>)>,
    /// The file that blocks go to.
    file: Option<(File, Entry)>,
    /// Directories get their attributes last: each entry changes their time, and their mode may forbid entries.
    directories: Vec<Entry>,
}

impl TreeWriter {
    pub const fn new(root: File, ownership: Ownership) -> Self {
        Self {
            root,
            ownership,
            keeps_root: false,
            has_reflinks: None,
            unchecked: None,
            parent: None,
            file: None,
            directories: vec![],
        }
    }

    /// A writer for the copy of a volume. One without a size leaves the room that its node needs.
    pub fn for_volume(directory: &Path, size: Option<Bytes>, ownership: Ownership) -> io::Result<Self> {
        let unchecked = size.is_none().then_some(ROOM_CHECK_BYTES);
        Ok(Self { unchecked, ..Self::new(File::open(directory)?, ownership) })
    }

    /// Leaves the attributes of the root as they are.
    #[must_use]
    pub fn keeping_root(self) -> Self {
        Self { keeps_root: true, ..self }
    }

    /// Creates an entry in the place of whatever has its path. Only a directory stays, and only for a directory.
    pub fn create(&mut self, entry: &Entry) -> io::Result<()> {
        self.close_file()?;
        self.create_at(entry).map_err(at(&entry.path))
    }

    /// Gives a file that is there another size and other attributes.
    pub fn update(&mut self, entry: &Entry) -> io::Result<()> {
        self.close_file()?;
        let file = relative(&entry.path).and_then(|path| open(&self.root, path, OFlags::WRONLY));
        file.and_then(|file| self.open_file(file, entry)).map_err(at(&entry.path))
    }

    /// Writes to the last file. If it has only zeros there (`is_new`), zeros aren't written, so they take no room.
    pub fn write(&mut self, offset: u64, bytes: &[u8], is_new: bool) -> io::Result<()> {
        self.check_room(bytes.len())?;
        let (file, entry) =
            self.file.as_ref().ok_or_else(|| io::Error::other("received file content before its entry"))?;
        let is_hole = |page: &[u8]| is_new && page.iter().fold(0, |all, byte| all | byte) == 0;
        let (mut start, mut end) = (0, 0);
        for page in bytes.chunks(PAGE_BYTES).map(Some).chain([None]) {
            let length = page.map_or(0, <[u8]>::len);
            if page.is_none_or(is_hole) {
                file.write_all_at(&bytes[start..end], offset + start as u64).map_err(at(&entry.path))?;
                start = end + length;
            }
            end += length;
        }
        Ok(())
    }

    /// Makes the last file share the blocks of `source` (ioctl_ficlone(2)). Returns false if that isn't possible. What
    /// an earlier clone has put into the file is then gone.
    pub fn clone_content(&mut self, source: &File) -> io::Result<bool> {
        let may_clone = *self.has_reflinks.get_or_insert_with(|| has_reflinks(&path_of(&self.root)));
        let Some((file, entry)) = self.file.as_ref().filter(|_| may_clone) else { return Ok(false) };
        let Kind::File { size } = entry.kind else { return Ok(false) };
        // The kernel doesn't shorten the file, and can't clone a partial block into the middle of it.
        file.set_len(0).map_err(at(&entry.path))?;
        if rustix::fs::ioctl_ficlone(file, source).is_ok() {
            return Ok(true);
        }
        file.set_len(size).map_err(at(&entry.path))?;
        Ok(false)
    }

    /// Writes the whole content of the file that was just created. Returns its length.
    pub fn fill(&mut self, mut content: impl Read) -> io::Result<u64> {
        let (mut offset, mut block) = (0, vec![]);
        while content.by_ref().take(TREE_SYNC_BLOCK_BYTES as u64).read_to_end(&mut block)? > 0 {
            self.write(offset, &block, true)?;
            offset += block.len() as u64;
            block.clear();
        }
        Ok(offset)
    }

    /// Removes a path with all below it. None there is as good.
    pub fn remove(&mut self, path: &Path) -> io::Result<()> {
        self.parent = None;
        let remove = || {
            let path = relative(path)?;
            let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::INVAL)?;
            let parent = open(&self.root, parent, OFlags::PATH | OFlags::DIRECTORY)?;
            match rustix::fs::unlinkat(&parent, name, AtFlags::empty()) {
                // It follows no link.
                Err(Errno::ISDIR) => std::fs::remove_dir_all(path_of(&parent).join(name)),
                removed => Ok(removed?),
            }
        };
        match remove() {
            Err(error)
                if matches!(
                    Errno::from_io_error(&error),
                    Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP)
                ) =>
            {
                Ok(())
            }
            removed => removed.map_err(at(path)),
        }
    }

    /// Sets the attributes that are still due. Further entries may follow.
    pub fn finish(&mut self) -> io::Result<()> {
        self.close_file()?;
        // Each before its parent. Of two entries for one directory the later one counts.
        self.directories.sort_by(|one, other| other.path.cmp(&one.path));
        for entry in std::mem::take(&mut self.directories) {
            let directory = open(&self.root, &entry.path, OFlags::DIRECTORY);
            directory.and_then(|it| self.set_attributes(&it, &entry.attributes)).map_err(at(&entry.path))?;
        }
        Ok(())
    }

    /// Waits until all is on disk.
    pub fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(File::open(path_of(&self.root))?)?)
    }

    fn create_at(&mut self, entry: &Entry) -> io::Result<()> {
        self.check_room(PAGE_BYTES)?;
        let path = relative(&entry.path)?;
        let Some((parent, name)) = path.parent().zip(path.file_name()) else {
            if entry.kind != Kind::Directory {
                return Err(Errno::ISDIR.into());
            }
            self.directories.extend((!self.keeps_root).then(|| Entry { path, ..entry.clone() }));
            return Ok(());
        };
        let (parent, name) = (self.parent(parent)?, OsString::from(name));
        if entry.kind != Kind::Directory {
            // A new file, since the old one may have further names.
            rustix::fs::unlinkat(&parent, &name, AtFlags::empty()).or_else(unless(Errno::NOENT))?;
        }
        match &entry.kind {
            Kind::Directory => {
                rustix::fs::mkdirat(&parent, &name, Mode::RWXU).or_else(unless(Errno::EXIST))?;
                open(&parent, &name, OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW)?;
                self.directories.push(Entry { path, ..entry.clone() });
                Ok(())
            }
            Kind::File { .. } => {
                self.open_file(open(&parent, &name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?, entry)
            }
            Kind::Symlink { target } => {
                rustix::fs::symlinkat(target, &parent, &name)?;
                let (uid, gid) = self.owner(&entry.attributes);
                rustix::fs::chownat(&parent, &name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?;
                Ok(rustix::fs::utimensat(
                    &parent,
                    &name,
                    &times(&entry.attributes),
                    AtFlags::SYMLINK_NOFOLLOW,
                )?)
            }
            Kind::HardLink { first } => {
                let first = relative(first)?;
                let (directory, first) = first.parent().zip(first.file_name()).ok_or(Errno::INVAL)?;
                let directory = open(&self.root, directory, OFlags::PATH | OFlags::DIRECTORY)?;
                Ok(rustix::fs::linkat(directory, first, &parent, &name, AtFlags::empty())?)
            }
            Kind::Pipe => {
                rustix::fs::mknodat(&parent, &name, FileType::Fifo, Mode::RUSR, 0)?;
                self.set_attributes(
                    &open(&parent, &name, OFlags::RDONLY | OFlags::NONBLOCK)?,
                    &entry.attributes,
                )
            }
        }
    }

    /// Opens a directory, and creates what is missing of it: archives needn't list directories.
    fn parent(&mut self, path: &Path) -> io::Result<Arc<File>> {
        if let Some((_, directory)) = self.parent.as_ref().filter(|(known, _)| known == path) {
            return Ok(Arc::clone(directory));
        }
        let mut directory = self.root.try_clone()?;
        for name in path {
            let is_new = rustix::fs::mkdirat(&directory, name, Mode::from_raw_mode(0o755)).is_ok();
            directory = open(&directory, name, OFlags::DIRECTORY)?;
            if let (true, Ownership::Given { uid, gid }) = (is_new, self.ownership) {
                std::os::unix::fs::fchown(&directory, Some(uid), Some(gid))?;
            }
        }
        Ok(Arc::clone(&self.parent.insert((path.to_owned(), Arc::new(directory))).1))
    }

    fn open_file(&mut self, file: File, entry: &Entry) -> io::Result<()> {
        let Kind::File { size } = entry.kind else { return Err(Errno::INVAL.into()) };
        file.set_len(size)?;
        self.file = Some((file, entry.clone()));
        Ok(())
    }

    fn close_file(&mut self) -> io::Result<()> {
        let Some((file, entry)) = self.file.take() else { return Ok(()) };
        self.set_attributes(&file, &entry.attributes).map_err(at(&entry.path))
    }

    /// The owner comes first, because a new one clears the set-user-ID bit and the capabilities.
    fn set_attributes(&self, file: &File, attributes: &Attributes) -> io::Result<()> {
        let (uid, gid) = self.owner(attributes);
        rustix::fs::fchown(file, uid, gid)?;
        let is_exact = self.ownership == Ownership::Exact;
        rustix::fs::fchmod(
            file,
            Mode::from_raw_mode(attributes.mode & if is_exact { 0o7777 } else { 0o1777 }),
        )?;
        if is_exact {
            // It may have some from an earlier pass, or from its directory's default ACL.
            for name in attribute_names(file)?
                .iter()
                .filter(|name| attributes.extended.iter().all(|(kept, _)| kept != *name))
            {
                rustix::fs::fremovexattr(file, name.as_slice())?;
            }
            for (name, value) in attributes.extended.iter().filter(|(name, _)| is_own_attribute(name)) {
                rustix::fs::fsetxattr(file, name.as_slice(), value, XattrFlags::empty())
                    .or_else(unless(Errno::OPNOTSUPP))?;
            }
        }
        Ok(rustix::fs::futimens(file, &times(attributes))?)
    }

    fn owner(&self, attributes: &Attributes) -> (Option<Uid>, Option<Gid>) {
        let ids = match self.ownership {
            Ownership::Exact => Some((attributes.uid, attributes.gid)),
            Ownership::Given { uid, gid } => Some((uid, gid)),
            Ownership::Own => None,
        };
        // The highest number stands for "as it is".
        ids.filter(|(uid, gid)| *uid.max(gid) < u32::MAX)
            .map(|(uid, gid)| (Uid::from_raw(uid), Gid::from_raw(gid)))
            .unzip()
    }

    fn check_room(&mut self, bytes: usize) -> io::Result<()> {
        let Some(unchecked) = &mut self.unchecked else { return Ok(()) };
        *unchecked += bytes;
        if *unchecked >= ROOM_CHECK_BYTES {
            *unchecked = 0;
            if host::disk(&path_of(&self.root)).is_some_and(|disk| reservable(disk.free, disk.size).0 == 0) {
                return Err(io::Error::new(
                    io::ErrorKind::StorageFull,
                    "the node's disk is full, except for its reserved space",
                ));
            }
        }
        Ok(())
    }
}

impl EntryWriter for TreeWriter {
    fn keeps_attributes(&self) -> bool {
        self.ownership == Ownership::Exact
    }

    fn replace(&mut self, entry: &Entry, content: impl Read) -> io::Result<()> {
        let path = relative(&entry.path).map_err(at(&entry.path))?;
        let (parent, name) = match path.parent().zip(path.file_name()) {
            Some(place) if entry.kind != Kind::Directory => place,
            _ => return self.create(entry),
        };
        self.close_file()?;
        let directory = self.parent(parent).map_err(at(&path))?;
        let draft = format!(".mill-{}-{}", std::process::id(), DRAFTS.fetch_add(1, Ordering::Relaxed));
        let write = || {
            self.create_at(&Entry { path: parent.join(&draft), ..entry.clone() }).map_err(at(&path))?;
            if let Some((_, open)) = &mut self.file {
                // Errors name the real file.
                open.path.clone_from(&path);
                self.fill(content)?;
                self.close_file()?;
            }
            rustix::fs::renameat(&directory, &draft, &directory, name)
                .map_err(|errno| at(&path)(errno.into()))
        };
        let written = write();
        // The draft also remains if both names are links to one file (rename(2)).
        let _ = rustix::fs::unlinkat(&directory, &draft, AtFlags::empty());
        written
    }

    fn finish(&mut self) -> io::Result<()> {
        Self::finish(self)
    }
}

fn unless(harmless: Errno) -> impl Fn(Errno) -> Result<(), Errno> {
    move |errno| if errno == harmless { Ok(()) } else { Err(errno) }
}

const fn times(attributes: &Attributes) -> Timestamps {
    let time = Timespec { tv_sec: attributes.modified.0, tv_nsec: attributes.modified.1 };
    Timestamps { last_access: time, last_modification: time }
}
