use std::time::Duration;

use mill_drivers_network::ingress::FakeIngress;
use mill_model::ingress::IngressHost;

use super::*;
use crate::kit::ActorTree;

fn tables(hosts: &[&str]) -> Arc<Tables> {
    let hosts = hosts.iter().map(|host| ((*host).to_owned(), IngressHost::default())).collect();
    let ingress = Some(Arc::new(IngressTable { hosts, ..IngressTable::default() }));
    Arc::new(Tables { ingress, ..Tables::default() })
}

fn served(ingress: &FakeIngress) -> Option<Vec<String>> {
    ingress.table().map(|table| table.hosts.keys().cloned().collect())
}

#[tokio::test(start_paused = true)]
async fn newest_table_is_served_also_while_a_port_is_taken() {
    let (ingress, timings) = (FakeIngress::default(), Arc::new(mill_model::Timings::default()));
    let (publish, tables_seen) = watch::channel(Arc::default());
    let (trouble, trouble_seen) = watch::channel(None);
    let args = Args { ingress: Arc::new(ingress.clone()), tables: tables_seen, trouble };
    let _tree = ActorTree::start::<Ingress>("ingress", args, Arc::clone(&timings)).await.unwrap();
    let moment = || tokio::time::sleep(Duration::from_millis(1));
    moment().await;
    assert_eq!(served(&ingress), None, "the daemon has said nothing yet");

    ingress.take_port(Some(80));
    publish.send_replace(tables(&["a.test"]));
    moment().await;
    assert_eq!(trouble_seen.borrow().as_deref(), Some("port 80 is held by nginx"));
    publish.send_replace(tables(&["b.test"]));
    moment().await;
    assert_eq!(served(&ingress), Some(vec!["b.test".to_owned()]));

    ingress.take_port(None);
    tokio::time::sleep(timings.ingress_retry * 2).await;
    assert_eq!(*trouble_seen.borrow(), None, "it is tried again");

    ingress.crowd(true);
    moment().await;
    assert!(
        trouble_seen
            .borrow()
            .as_ref()
            .unwrap()
            .starts_with("the ingress is near its connection or request limit")
    );
    ingress.crowd(false);
    tokio::time::sleep(timings.ingress_retry * 2).await;
    assert_eq!(*trouble_seen.borrow(), None);
}
