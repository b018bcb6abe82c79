use std::sync::Arc;
use std::time::Duration;

use mill_drivers::fakes::Fakes;
use mill_drivers_runtime::images::{Images as _, Progress};
use mill_fsm::{DeployKind, DeployRecord, Outcome, Project};
use mill_model::{DeployId, ProjectSpec, TaskSpec, Timestamp, Timings};

use super::*;
use crate::kit::ActorTree;

fn image(repository: &str, digit: &str) -> ImageRef {
    format!("r.example/{repository}:v1@sha256:{}", digit.repeat(64)).parse().unwrap()
}

struct Room {
    fakes: Fakes,
    cluster: watch::Sender<Arc<Cluster>>,
    pulls: PullProgress,
    tree: ActorTree<Msg>,
}

impl Room {
    /// A room whose registry needs a second for each answer.
    async fn new() -> Self {
        let (fakes, pulls) = (Fakes::default(), PullProgress::default());
        fakes.images.slow_down(Duration::from_secs(1));
        let cluster = watch::Sender::default();
        let args = Args { drivers: fakes.drivers(), cluster: cluster.subscribe(), pulls: pulls.clone() };
        let tree = ActorTree::start::<Images>("images", args, Arc::new(Timings::default())).await.unwrap();
        Self { fakes, cluster, pulls, tree }
    }

    async fn pull(&self, image: &ImageRef) -> Result<(), Failure> {
        let ask = |reply| Msg::Pull { image: image.clone(), reply };
        self.tree.root().ask(Duration::from_secs(60), ask).await.unwrap()
    }

    /// Waits until the board shows these pulls.
    async fn shows(&self, wanted: &[&ImageRef]) -> BTreeMap<ImageRef, Progress> {
        let wanted: BTreeSet<ImageRef> = wanted.iter().map(|image| image.untagged()).collect();
        for _ in 0..100 {
            let now = self.pulls.now();
            if now.keys().cloned().collect::<BTreeSet<_>>() == wanted {
                return now;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("{wanted:?} isn't shown: {:?}", self.pulls.now());
    }
}

#[tokio::test(start_paused = true)]
async fn each_image_is_pulled_once_however_many_ask_and_two_are_pulled_at_once() {
    let room = Room::new().await;
    let (web, db) = (image("web", "a"), image("db", "b"));
    // Another tag of the same image is the same image.
    let also_web: ImageRef = web.to_string().replace(":v1", ":v2").parse().unwrap();
    let begun = Instant::now();
    let pulls =
        async { tokio::join!(room.pull(&web), room.pull(&also_web), room.pull(&db), room.pull(&web)) };
    let look = async {
        let shown = room.shows(&[&web, &db]).await;
        let web = &shown[&web.untagged()];
        assert_eq!((web.bytes_done(), web.bytes_total(), web.unpacked()), (512, 1024, 1));
    };
    let (pulled, ()) = tokio::join!(pulls, look);
    assert_eq!(pulled, (Ok(()), Ok(()), Ok(()), Ok(())));
    assert_eq!(room.fakes.images.pulls(), 2);
    assert_eq!(begun.elapsed(), Duration::from_secs(1), "side by side");
    room.shows(&[]).await;
}

#[tokio::test(start_paused = true)]
async fn one_digest_of_two_repositories_is_here_under_both_names() {
    let room = Room::new().await;
    let (web, copy) = (image("web", "a"), image("mirror/web", "a"));
    let (one, two) = tokio::join!(room.pull(&web), room.pull(&copy));
    assert_eq!((one, two), (Ok(()), Ok(())));
    assert_eq!(room.fakes.images.pulls(), 2, "containers are started by the name that they ask for");
}

#[tokio::test(start_paused = true)]
async fn a_pull_that_stumbles_says_so_keeps_its_numbers_and_goes_on() {
    let room = Room::new().await;
    let web = image("web", "a");
    let url = "https://r.example/v2/".to_owned();
    room.fakes.images.fail_next(PullError::Registry { url, status: 503 });
    let look = async {
        // The first attempt has failed by now, the second begins a second later.
        tokio::time::sleep(Duration::from_millis(1500)).await;
        let shown = room.shows(&[&web]).await.remove(&web.untagged()).unwrap();
        let trouble = shown.trouble.as_deref().unwrap();
        assert!(trouble.contains("status 503"), "{trouble}");
        assert_eq!((shown.bytes_done(), shown.bytes_total()), (512, 1024));
    };
    let (pulled, ()) = tokio::join!(room.pull(&web), look);
    assert_eq!(pulled, Ok(()));
    room.shows(&[]).await;
}

#[tokio::test(start_paused = true)]
async fn an_image_that_is_here_is_never_shown_as_on_its_way() {
    let room = Room::new().await;
    let web = image("web", "a");
    room.pull(&web).await.unwrap();
    let shown = async {
        let mut seen = 0;
        for _ in 0..50 {
            seen += room.pulls.now().len();
            tokio::task::yield_now().await;
        }
        seen
    };
    let (pulled, seen) = tokio::join!(room.pull(&web), shown);
    assert_eq!((pulled, seen), (Ok(()), 0));
}

#[tokio::test(start_paused = true)]
async fn what_came_of_a_pull_that_failed_is_removed_when_nobody_asks_for_an_hour() {
    let room = Room::new().await;
    let web = image("web", "a");
    room.fakes.images.lose(&web);
    assert!(room.pull(&web).await.is_err());
    let (failed, minute) = (Instant::now(), Duration::from_secs(60));
    let mut collected_after = vec![];
    for _ in 0..180 {
        let before = room.fakes.images.collections();
        room.tree.root().tell(Msg::Collect { used: BTreeSet::new() }).unwrap();
        tokio::time::sleep(minute).await;
        collected_after.extend((room.fakes.images.collections() > before).then(|| failed.elapsed()));
    }
    let [once] = collected_after[..] else { panic!("{collected_after:?}") };
    assert!((60 * minute..62 * minute).contains(&once), "{once:?}");
}

/// A deploy of one task.
fn deployed(image: &ImageRef) -> DeployRecord {
    let task = TaskSpec::new("web".parse().unwrap(), image.clone());
    DeployRecord {
        deploy: DeployId(1),
        kind: DeployKind::Deploy,
        outcome: Outcome::Succeeded,
        target: Arc::new(ProjectSpec { name: "shop".parse().unwrap(), services: vec![], tasks: vec![task] }),
        started_at: Timestamp(1),
        ended_at: Timestamp(2),
        by: String::new(),
    }
}

#[tokio::test(start_paused = true)]
async fn what_a_rollback_may_need_stays_and_on_a_tight_disk_the_last_two_versions() {
    let room = Room::new().await;
    let images = ["a", "b", "c", "d", "e", "f"].map(|digit| image("web", digit));
    for image in &images {
        room.pull(image).await.unwrap();
    }
    let project = Project {
        maintenance: None,
        image_checks: Default::default(),
        name: "shop".parse().unwrap(),
        services: Default::default(),
        tasks: Default::default(),
        history: images.iter().map(deployed).collect(),
        changed_at: Timestamp(2),
    };
    let mut cluster = Cluster::default();
    cluster.projects.insert(project.name.clone(), project);
    room.cluster.send_replace(Arc::new(cluster));
    let stored_after = async |minutes| {
        for _ in 0..minutes {
            room.tree.root().tell(Msg::Collect { used: BTreeSet::new() }).unwrap();
            tokio::time::sleep(Duration::from_secs(60)).await;
        }
        let stored = room.fakes.images.list().await.unwrap().into_iter();
        stored.map(|stored| stored.digest.hex().get(..1).unwrap().to_owned()).collect::<String>()
    };
    assert_eq!(stored_after(30).await, "abcdef");
    assert_eq!(stored_after(24 * 60).await, "bcdef");
    room.fakes.images.leave_free(9);
    assert_eq!(stored_after(1).await, "cdef", "one version after the other");
    assert_eq!(stored_after(60).await, "ef");
}
