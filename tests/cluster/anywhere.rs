//! Tests that each node answers requests for all nodes.

use mill_api::allocs::AllocQuery;
use mill_api::client::{Exec, ExecEvent, StreamEvent};
use mill_api::exec::{ExecAsk, ExecTold};
use mill_api::logs::{LogLine, LogQuery};
use mill_api::tasks::{SignalRequest, SpawnRequest, TaskState};
use mill_api::{Api, ClientError, Code};
use mill_drivers_system::clock::Clock as _;
use mill_drivers_telemetry::logs::{Stream, StreamName};
use mill_model::{NodeId, Timestamp};

use super::machine::{TestNode, WEB};
use super::test_cluster::TestCluster;
use super::{ms, until};

async fn web_everywhere(count: usize, seed: u64) -> TestCluster {
    let town = TestCluster::with_cluster(count, seed).await;
    let begun = town.machines[0].begin(&WEB.replace("replicas 2", &format!("replicas {count}"))).await;
    assert_eq!(town.machines[0].end_of(begun.id).await.state.as_str(), "succeeded");
    town.settles().await;
    town
}

/// The one replica on a machine writes a line.
fn write(machine: &TestNode, at: Timestamp, text: &str) {
    let running = machine.fakes.containers.running();
    let container = running.first().unwrap();
    let (alloc, incarnation) = (container.alloc.clone(), container.incarnation);
    machine.logs.set_now(at);
    machine.logs.write(&StreamName { alloc, incarnation, stream: Stream::Stdout }, &format!("{text}\n"));
}

fn logs(follow: bool) -> LogQuery {
    LogQuery { name: "web".to_owned(), follow, ..LogQuery::default() }
}

async fn texts(api: &Api, query: &LogQuery) -> Vec<String> {
    let (mut stream, mut texts) = (api.logs(query).await.unwrap(), vec![]);
    loop {
        match stream.next().await.unwrap() {
            StreamEvent::Item(LogLine { text, .. }) => texts.push(text),
            StreamEvent::End => return texts,
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn what_all_replicas_wrote_comes_in_its_order_whoever_is_asked() {
    let mut town = web_everywhere(3, 20).await;
    let now = town.machines[0].fakes.clock.now();
    for line in 0..9 {
        let machine = &town.machines[line % 3];
        write(machine, now.after(ms(10 * line as u64)), &format!("line {line}"));
        // It is stamped when it is captured.
        let own = async || texts(&machine.api(), &logs(false)).await;
        until("it is captured", async || {
            let seen = own().await;
            if seen.len() == line + 1 { Ok(()) } else { Err(format!("{seen:?}")) }
        })
        .await;
    }
    let all: Vec<String> = (0..9).map(|line| format!("line {line}")).collect();
    for machine in &town.machines {
        assert_eq!(texts(&machine.api(), &logs(false)).await, all);
        let last = LogQuery { n: Some(1), ..logs(false) };
        assert_eq!(texts(&machine.api(), &last).await, all[6..]);
    }

    let leader = town.leader().await;
    let (away, here) = ((leader + 1) % 3, (leader + 2) % 3);
    town.machines[away].kill().await;
    until("it is known to be down", async || {
        let nodes = town.machines[here].api().nodes().await.unwrap();
        let state = nodes[away].state.as_str();
        if state == "down" { Ok(()) } else { Err(state.to_owned()) }
    })
    .await;
    let seen = texts(&town.machines[here].api(), &logs(false)).await;
    let gap = format!("[mill: its log can't be read: node-{} doesn't answer]", away + 1);
    assert_eq!(
        (seen.last().unwrap(), seen.iter().filter(|text| text.starts_with("line")).count()),
        (&gap, 6)
    );
}

#[tokio::test(start_paused = true)]
async fn lines_of_replaced_containers_are_found_on_all_nodes_in_their_order() {
    let mut town = web_everywhere(3, 22).await;
    let history = LogQuery { history: true, ..logs(false) };
    let (mut written, mut times) = (vec![], vec![]);
    for version in 0..4 {
        for (number, machine) in town.machines.iter().enumerate() {
            tokio::time::advance(ms(10)).await;
            times.push(town.machines[0].fakes.clock.now());
            written.push(format!("mark {version}.{number}"));
            write(machine, times[times.len() - 1], &written[written.len() - 1]);
            until("it is captured", async || {
                let seen = texts(&machine.api(), &history).await;
                if seen == written { Ok(()) } else { Err(format!("{seen:?}")) }
            })
            .await;
        }
        let api = town.machines[0].api();
        let begun = api.restart(&api.services().await.unwrap()[0].workload).await.unwrap();
        assert_eq!(town.machines[0].end_of(begun.id).await.state.as_str(), "succeeded");
        town.settles().await;
    }
    let api = town.machines[0].api();
    let listed = api.allocs(&AllocQuery { all: true, ..AllocQuery::default() }).await.unwrap();
    assert!(listed.len() < written.len(), "the cluster has forgotten some");
    assert_eq!(texts(&api, &history).await, written);
    let span = LogQuery { start: Some(times[1]), until: Some(times[4]), ..history.clone() };
    assert_eq!(texts(&api, &span).await, written[1..=4]);
    let search = LogQuery { grep: Some(r"[01]\.2$".to_owned()), ..history.clone() };
    assert_eq!(texts(&api, &search).await, ["mark 0.2", "mark 1.2"]);

    let mut stream = api.logs(&search).await.unwrap();
    let StreamEvent::Item(first) = stream.next().await.unwrap() else { panic!() };
    let by_id = LogQuery { name: first.alloc.to_string(), ..LogQuery::default() };
    assert_eq!(texts(&api, &by_id).await, ["mark 0.2"]);
    let mut resumed = api.output(&history, stream.last_id().to_owned()).await.unwrap();
    let StreamEvent::Item(next) = resumed.next().await.unwrap() else { panic!() };
    assert_eq!(next.bytes, "mark 1.0\n", "a client that lost the connection gets no line twice");

    town.machines[2].kill().await;
    let StreamEvent::Reset(notice) = api.logs(&history).await.unwrap().next().await.unwrap() else {
        panic!()
    };
    assert!(notice.message.starts_with("node-3 doesn't answer"), "{notice:?}");
}

#[tokio::test(start_paused = true)]
async fn who_follows_hears_new_lines_of_all_and_those_of_a_node_that_was_away() {
    let mut town = web_everywhere(2, 21).await;
    let mut stream = town.machines[0].api().logs(&logs(true)).await.unwrap();
    let mut next = async || loop {
        match stream.next().await.unwrap() {
            StreamEvent::Item(line) if !line.missing => return line.text,
            _ => {}
        }
    };
    let now = || town.machines[0].fakes.clock.now();
    write(&town.machines[1], now(), "there");
    assert_eq!(next().await, "there");
    write(&town.machines[0], now(), "here");
    assert_eq!(next().await, "here");
    let at = now();
    town.machines[1].kill().await;
    write(&town.machines[1], at.after(ms(1)), "unheard");
    town.machines[1].start().await;
    assert_eq!(next().await, "unheard");
}

/// Returns the output of `cat` and its exit result.
async fn cat(exec: &mut Exec) -> (Vec<u8>, ExecTold) {
    exec.ask(&ExecAsk::Begin { command: vec!["cat".into()], terminal: None }).await.unwrap();
    exec.input(b"hello").await;
    exec.ask(&ExecAsk::CloseInput).await.unwrap();
    let mut output = vec![];
    loop {
        match exec.next().await.unwrap() {
            ExecEvent::Output(bytes) => output.extend_from_slice(&bytes),
            ExecEvent::Told(last @ (ExecTold::Ended { .. } | ExecTold::Failed { .. })) => {
                return (output, last);
            }
            _ => {}
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_program_is_run_in_any_container_by_any_node_and_written_down() {
    let town = web_everywhere(2, 22).await;
    for (asked, has) in [(0, 1), (1, 0)] {
        let alloc = town.machines[has].fakes.containers.running().first().unwrap().alloc.clone();
        let mut exec = town.machines[asked].api().exec(alloc.as_str()).await.unwrap();
        assert_eq!(cat(&mut exec).await, (b"hello".to_vec(), ExecTold::Ended { code: 0 }));
        assert_eq!(town.machines[has].fakes.containers.attached().len(), 1);
        // The node that runs it has it written down, and the one that was asked hears of that like any other.
        let what = format!("GET /v1/exec/{alloc}: cat in {alloc}");
        until("it is written down", async || {
            let last = town.machines[asked].api().audit(None).await.unwrap().pop().unwrap().what;
            if last == what { Ok(()) } else { Err(last) }
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_gets_its_signal_whichever_node_is_asked() {
    let town = TestCluster::with_cluster(2, 26).await;
    let job = SpawnRequest { image: "registry.test/job:v1".parse().ok(), ..SpawnRequest::default() };
    for machine in &town.machines {
        let api = machine.api();
        let task = api.spawn(&job).await.unwrap();
        let reaches = async |state: TaskState| {
            until("the task gets there", async || match api.task(task.id.as_str()).await {
                Ok(task) if task.state == state => Ok(task),
                other => Err(format!("{other:?}")),
            })
            .await
        };
        reaches(TaskState::Running).await;
        api.signal(task.id.as_str(), &SignalRequest { signal: "KILL".into() }).await.unwrap();
        assert_eq!(reaches(TaskState::Failed).await.exit_code, Some(137));
    }
}

#[tokio::test(start_paused = true)]
async fn the_actors_of_any_node_are_shown_and_restarted_by_any_other() {
    let town = TestCluster::with_cluster(3, 23).await;
    let asked = town.machines[0].api();
    for node in ["node-1", "node-2", "node-3"] {
        let of_it = asked.clone().of_node(node.parse().unwrap());
        let actors = of_it.actors().await.unwrap();
        assert_eq!((actors.node.as_str(), actors.daemon.observed["name"].as_str()), (node, Some(node)));
        assert!(actors.plane.is_some());
        of_it.restart_actor("daemon/agent/images").await.unwrap();
        let images = async || {
            let actors = of_it.actors().await.map_err(|error| error.to_string())?;
            let agent =
                actors.daemon.children.into_iter().find(|child| child.path == "daemon/agent").unwrap();
            let images = agent.children.into_iter().find(|child| child.path == "daemon/agent/images");
            images.filter(|images| images.restarts == 1).ok_or_else(|| "not yet".to_owned())
        };
        until("it was restarted", images).await;
    }
    let unknown = asked.clone().of_node("node-9".parse().unwrap()).actors().await.unwrap_err();
    assert!(
        matches!(&unknown, ClientError::Refused(refused) if refused.code == Code::NotFound),
        "{unknown:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_consistent_read_sees_what_anybody_was_told_or_says_that_it_can_not() {
    let town = TestCluster::with_cluster(3, 24).await;
    let leader = town.leader().await;
    let other = (leader + 1) % 3;
    for round in 0..20 {
        let secret = format!("s-{round}").parse().unwrap();
        town.machines[leader].api().set_secret(&secret, b"x".to_vec().into()).await.unwrap();
        let seen = town.machines[other].api().consistent().secrets().await.unwrap();
        assert!(seen.iter().any(|seen| seen.secret == secret), "{secret}");
    }
    town.network.split([NodeId(u64::try_from(other).unwrap() + 1)]);
    let refused = town.machines[other].api().consistent().status().await.unwrap_err();
    assert!(matches!(&refused, ClientError::Refused(why) if why.code == Code::Unavailable), "{refused:?}");
    town.machines[other].api().status().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn what_allocs_use_is_told_by_whoever_is_asked() {
    let town = web_everywhere(3, 25).await;
    for machine in &town.machines {
        until("all of it is known", async || {
            let allocs = machine.api().allocs(&AllocQuery::default()).await.unwrap();
            let nodes = machine.api().nodes().await.unwrap();
            let is_known = allocs.iter().all(|alloc| alloc.used.is_some());
            match is_known && nodes.iter().all(|node| node.used.is_some_and(|used| used.memory.0 > 0)) {
                true => Ok(()),
                false => Err(format!("{allocs:?} {nodes:?}")),
            }
        })
        .await;
        let top = machine.api().top().await.unwrap();
        assert!(top.nodes.iter().all(|node| node.at_us.is_some()), "{top:?}");
        assert!(top.allocs.len() == 3 && top.allocs.iter().all(|alloc| alloc.spent.is_some()), "{top:?}");
    }
}
