//! Records of the audit log in the logs of the nodes.

use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use mill_model::{NodeId, SecretId};
use tracing::Dispatch;
use tracing::subscriber::NoSubscriber;

use super::test_cluster::TestCluster;
use super::until;

/// Log output of all nodes in this process, in the daemon's text format.
#[derive(Clone, Default)]
struct LogOutput(Arc<Mutex<Vec<u8>>>);

impl Write for LogOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl LogOutput {
    /// Numbers of the audit records that were logged, in order.
    fn records(&self) -> Vec<u64> {
        let text = String::from_utf8(self.0.lock().unwrap().clone()).unwrap();
        let number = |line: &str| line.split_once(" audit record id=")?.1.split(' ').next()?.parse().ok();
        let mut records: Vec<u64> = text.lines().filter_map(number).collect();
        records.sort_unstable();
        records
    }
}

#[tokio::test(start_paused = true)]
async fn each_audit_record_is_logged_by_one_node() {
    let logged = LogOutput::default();
    let writer = logged.clone();
    let format = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone());
    // With one subscriber in the process, `tracing` asks only the first thread that reaches a log line if the line is
    // wanted, and uses the answer for the whole process. The threads of other tests have no subscriber. With two
    // subscribers `tracing` asks both.
    let _second = Dispatch::new(NoSubscriber::default());
    let _logging = tracing::subscriber::set_default(format.finish());

    let mut town = TestCluster::with_cluster(3, 51).await;
    let secret: SecretId = "key".parse().unwrap();
    for machine in &town.machines {
        machine.api().set_secret(&secret, b"hunter2".to_vec().into()).await.unwrap();
        machine.api().secret_value(&secret, None).await.unwrap();
    }
    town.agrees().await;
    let all = |town: &TestCluster| {
        town.machines[0].cluster().audit_after(0).map(|record| record.id).collect::<Vec<_>>()
    };
    assert!(all(&town).len() >= 6);
    assert_eq!(logged.records(), all(&town));

    // Each applies its log anew.
    for machine in &mut town.machines[..3] {
        machine.kill().await;
        machine.start().await;
    }
    until("it writes again", async || {
        let value = b"hunter3".to_vec().into();
        town.machines[0].api().set_secret(&secret, value).await.map_err(|error| format!("{error:?}"))
    })
    .await;
    town.agrees().await;
    assert_eq!(logged.records(), all(&town));
    assert!(!String::from_utf8_lossy(&logged.0.lock().unwrap()).contains("hunter"));
}

#[tokio::test(start_paused = true)]
async fn root_reads_a_secret_on_a_node_that_is_cut_off() {
    let town = TestCluster::with_cluster(3, 52).await;
    let secret: SecretId = "key".parse().unwrap();
    town.machines[0].api().set_secret(&secret, b"x".to_vec().into()).await.unwrap();
    town.agrees().await;
    let other = (town.leader().await + 1) % 3;
    town.network.split([NodeId(u64::try_from(other).unwrap() + 1)]);
    // At once, while this node still believes in the leader, and when it knows better.
    for _ in 0..2 {
        let value = town.machines[other].api().secret_value(&secret, None).await.unwrap();
        assert_eq!(value.bytes().expose(), b"x");
    }
}
