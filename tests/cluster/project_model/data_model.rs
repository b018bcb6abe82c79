//! Draws the commands that scale services with volumes, or delete, save and bring back data, and predicts that data.

use mill_drivers_system::random::SeededRandom;

use super::steps::Dice;

/// Commands of one sequence.
const STEPS: usize = 16;

#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    Up(Up),
    Rollback,
    Down,
    DownWithVolumes,
    Purge,
    BackUp,
    /// `None` means `--all`.
    Revert(Option<Path>),
    Restore(Option<Path>),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Up {
    /// Of `web` and `queue`.
    pub(super) replicas: u32,
    /// All services get it, so a new one replaces them.
    pub(super) password: u32,
    pub(super) renews: bool,
    pub(super) crashes: bool,
    pub(super) consents: bool,
}

/// A path with data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Path {
    /// The named volume of a single replica.
    Data,
    /// A named volume that replicas share.
    Uploads,
    /// The anonymous volume of the first replica.
    Queue,
}

/// The contents of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Data {
    /// The step at which it began in an empty volume.
    pub(super) origin: usize,
    pub(super) rows: String,
}

/// All versions of the data at one path.
#[derive(Debug, Default, Clone)]
pub(super) struct Versions {
    pub(super) present: Option<Data>,
    /// The oldest first.
    replaced: Vec<Data>,
    pub(super) backups: Vec<Data>,
    deletion: Option<Deletion>,
    /// True if a revert or a restore has brought the present data back.
    has_returned: bool,
}

#[derive(Debug, Clone)]
struct Deletion {
    /// The number of deploys before it.
    deploys: usize,
    data: Data,
    is_kept: bool,
}

#[derive(Debug, Default)]
pub(super) struct Project {
    paths: [Versions; 3],
    pub(super) deploys: usize,
}

impl Path {
    pub(super) const ALL: [Self; 3] = [Self::Data, Self::Uploads, Self::Queue];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Uploads => "uploads",
            Self::Queue => "queue",
        }
    }
}

impl Project {
    pub(super) const fn at(&mut self, path: Path) -> &mut Versions {
        &mut self.paths[path as usize]
    }

    pub(super) fn delete(&mut self, path: Path) {
        let deploys = self.deploys;
        let versions = self.at(path);
        if let Some(data) = versions.present.take() {
            versions.replaced.push(data.clone());
            versions.deletion = Some(Deletion { deploys, data, is_kept: true });
            versions.has_returned = false;
        }
    }

    /// Returns false if there is nothing to revert to.
    pub(super) fn revert(&mut self, path: Path) -> bool {
        let last = self.at(path).replaced.last().cloned();
        last.map(|data| self.at(path).revert_to(data)).is_some()
    }

    pub(super) fn revert_all(&mut self) -> bool {
        let last = self.paths.iter().filter_map(|it| Some(it.deletion.as_ref()?.deploys)).max();
        let mut has_reverted = false;
        for versions in &mut self.paths {
            if let Some(deletion) =
                versions.deletion.clone().filter(|it| it.is_kept && Some(it.deploys) == last)
            {
                versions.revert_to(deletion.data);
                has_reverted = true;
            }
        }
        has_reverted
    }

    /// Takes the newest backup of the present data, or else of earlier data.
    pub(super) fn restore(&mut self, path: Path) -> bool {
        let versions = self.at(path);
        let last = versions.present.as_ref().or(versions.deletion.as_ref().map(|it| &it.data));
        let origin = last.map_or(usize::MAX, |data| data.origin);
        let usable = versions.backups.iter().filter(|backup| backup.origin <= origin);
        let backup = usable.max_by_key(|backup| backup.origin == origin).cloned();
        backup.map(|data| versions.replace(data)).is_some()
    }

    /// Returns true if a deploy would start a path empty, although another that was deleted with it is back.
    pub(super) fn is_partly_back(&self) -> bool {
        self.paths.iter().filter(|it| it.present.is_none()).flat_map(|it| &it.deletion).any(|left| {
            let is_companion =
                |it: &Versions| it.deletion.as_ref().is_some_and(|own| own.deploys == left.deploys);
            left.is_kept && self.paths.iter().any(|it| it.has_returned && is_companion(it))
        })
    }

    /// Returns true if a deploy has no reason to ask.
    pub(super) fn is_whole_or_fresh(&self) -> bool {
        self.paths.iter().all(|it| it.present.is_some()) || self.paths.iter().all(|it| it.present.is_none())
    }
}

impl Versions {
    fn revert_to(&mut self, data: Data) {
        if let Some(at) = self.replaced.iter().rposition(|it| *it == data) {
            self.replaced.remove(at);
        }
        if let Some(deletion) = self.deletion.as_mut().filter(|it| it.data == data) {
            deletion.is_kept = false;
        }
        self.replace(data);
    }

    fn replace(&mut self, data: Data) {
        self.replaced.extend(self.present.replace(data));
        self.has_returned = true;
    }
}

/// Returns the sequence of a seed. It begins with a deploy.
pub(super) fn draw(seed: u64) -> Vec<Step> {
    let dice = Dice(SeededRandom::new(seed));
    let mut up = Up { replicas: 1, password: 1, renews: false, crashes: false, consents: false };
    let mut steps = vec![Step::Up(up)];
    while steps.len() < STEPS {
        let path = dice.pick(&[None, None, Some(Path::Data), Some(Path::Uploads)]);
        let is_down = matches!(steps.last(), Some(Step::DownWithVolumes | Step::Purge));
        steps.push(match dice.below(20) {
            _ if is_down && dice.percent(60) => dice.pick(&[Step::Revert(path), Step::Restore(path)]),
            0..8 => {
                up = Up {
                    replicas: dice.pick(&[1, 1, 2, 3]),
                    password: up.password + u32::from(dice.percent(40)),
                    renews: dice.percent(15),
                    crashes: dice.percent(15),
                    consents: dice.percent(30),
                };
                Step::Up(up)
            }
            8 => Step::Rollback,
            9 => Step::Down,
            10 | 11 => Step::DownWithVolumes,
            12 => Step::Purge,
            13..16 => Step::BackUp,
            16 | 17 => Step::Revert(path),
            _ => Step::Restore(path),
        });
    }
    steps
}
