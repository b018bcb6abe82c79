//! A node's certificate ends, and the node has another one before that.

use std::time::SystemTime;

use mill_api::certs::{Certificate, Owner, RotateCa};
use mill_api::client::{Address, StreamEvent};
use mill_api::daemon::InitRequest;
use mill_api::routes::{ExternalAccount, SetIssuer};
use mill_api::tokens::CreateToken;
use mill_api::trust::Trust;
use mill_api::{Api, ClientError, Code, Token};
use mill_drivers_system::clock::Clock as _;
use mill_model::{RoleName, Timestamp};

use super::machine::{TestNode, WEB, timings};
use super::{pass, secs, until};

const DAY: u64 = 86_400;

/// Returns the node's certificate as a TLS client sees it.
async fn shown(api: &Api) -> Certificate {
    let all = api.certificates().await.unwrap();
    all.into_iter().find(|certificate| certificate.of == Owner::Node).unwrap()
}

/// Returns the address on which the node's API listens.
pub(super) async fn listens(machine: &TestNode) -> Address {
    let listen = until("it listens", async || {
        let daemon = machine.api().daemon().await.map_err(|error| error.to_string())?;
        daemon.listen.ok_or_else(|| "not yet".to_owned())
    })
    .await;
    format!("https://{listen}").parse().unwrap()
}

pub(super) fn remote(address: &Address, token: &Token) -> Api {
    Api::remote(address.clone(), token.clone(), &Trust::Pinned(token.ca)).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_cluster_gets_another_ca_and_tokens_of_the_old_one_open_as_long_as_was_said() {
    let mut machine = TestNode::new("node-1", 1);
    let clock = machine.fakes.clock.clone();
    clock.jump_forward(Timestamp::from(SystemTime::now()).since(clock.now()));
    machine.start().await;
    let old = machine.api().init(&InitRequest::default()).await.unwrap().admin_token;
    let address = listens(&machine).await;
    let request = RotateCa { keep_ms: Some(DAY * 1000) };
    let rotated = remote(&address, &old).rotate_ca(&request).await.unwrap();
    let mut new = old.clone();
    new.ca = rotated.fingerprint.parse().unwrap();
    assert_ne!(new.ca, old.ca);
    for life in 0..2 {
        let address = listens(&machine).await;
        until("the new CA is shown", async || {
            remote(&address, &new).whoami().await.map_err(|error| error.to_string())
        })
        .await;
        for token in [&old, &new] {
            assert_eq!(remote(&address, token).whoami().await.unwrap().ca, Some(new.ca), "life {life}");
        }
        assert!(matches!(
            remote(&address, &new).rotate_ca(&request).await,
            Err(ClientError::Refused(refused)) if refused.code == Code::Conflict
        ));
        if life == 0 {
            machine.kill().await;
            machine.start().await;
        }
    }
    let address = listens(&machine).await;
    let created = CreateToken::new(RoleName::Viewer);
    assert_eq!(machine.api().create_token(&created).await.unwrap().token.ca, new.ca);
    clock.jump_forward(secs(DAY));
    pass(timings().certificate_look + secs(1)).await;
    assert!(matches!(remote(&address, &old).whoami().await, Err(ClientError::Untrusted { .. })));
    remote(&address, &new).whoami().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_renews_its_certificate_at_two_thirds_of_its_life_and_cuts_nobody() {
    let mut machine = TestNode::new("node-1", 1);
    // TLS looks at the machine's own clock, which isn't paused: by that the certificate is 61 days old.
    let real = Timestamp::from(SystemTime::now());
    let clock = machine.fakes.clock.clone();
    clock.jump_forward(real.since(clock.now()).saturating_sub(secs(61 * DAY)));
    machine.start().await;
    let made = machine.api().init(&InitRequest::default()).await.unwrap();
    let listen = until("it listens", async || {
        let daemon = machine.api().daemon().await.map_err(|error| error.to_string())?;
        daemon.listen.ok_or_else(|| "not yet".to_owned())
    })
    .await;
    let remote = || {
        let trust = Trust::Pinned(made.admin_token.ca);
        let address = format!("https://{listen}").parse::<Address>().unwrap();
        Api::remote(address, made.admin_token.clone(), &trust).unwrap()
    };
    let first = shown(&remote()).await;
    let life = timings().certificate_life;
    let made_at = clock.now();
    assert!(made_at.after(life).since(first.until) < secs(60), "{first:?}");
    let renewed_at = first.renewed_at.unwrap();
    assert!((58 * DAY..61 * DAY).contains(&renewed_at.since(made_at).as_secs()), "{renewed_at}");

    let mut events = remote().follow_events(None).await.unwrap();
    let look = timings().certificate_look;
    pass(look * 2).await;
    assert_eq!(shown(&remote()).await, first, "too early");
    clock.jump_forward(renewed_at.since(clock.now()));
    pass(look + secs(1)).await;
    let second = shown(&remote()).await;
    assert_ne!(second.fingerprint, first.fingerprint);
    assert!(clock.now().after(life).since(second.until) < look + secs(60), "{second:?}");

    machine.deploy(WEB).await;
    loop {
        match events.next().await.unwrap() {
            StreamEvent::Item(event) if event.kind == "deploy_succeeded" => break,
            StreamEvent::Item(_) => {}
            other => panic!("the stream was cut: {other:?}"),
        }
    }
    // It is the one on disk.
    machine.kill().await;
    machine.start().await;
    until("it shows the new one", async || match machine.api().certificates().await {
        Ok(all) if all.contains(&second) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn website_gets_a_certificate_also_from_a_server_that_was_set_up_anew() {
    let machine = TestNode::with_cluster("node-1", 1).await;
    let certified = async |host: &str| {
        until("the host has a certificate", async || {
            let routes = machine.api().routes().await.map_err(|error| error.to_string())?;
            let route = routes.into_iter().find(|route| route.host == host);
            route.and_then(|route| route.certificate.until).ok_or_else(|| "not yet".to_owned())
        })
        .await;
    };
    let site =
        |hosts: &str| format!("project \"shop\"\nservice \"web\" {{ image \"web:1\"; port 80; {hosts} }}");
    machine.acme.refuse(Some("no such host"));
    machine.deploy(&site(r#"route "a.com""#)).await;
    let warning = "a website's certificate is missing or isn't renewed: a.com has none; the last order failed: the ACME server refuses: no such host";
    until("the failure is shown", async || {
        let warnings = machine.api().status().await.map_err(|error| error.to_string())?.warnings;
        if warnings.iter().any(|shown| shown == warning) { Ok(()) } else { Err(format!("{warnings:?}")) }
    })
    .await;
    machine.acme.refuse(None);
    certified("a.com").await;
    machine.acme.forget_accounts();
    machine.deploy(&site(r#"route "a.com"; route "b.com""#)).await;
    certified("b.com").await;
    let events = machine.api().events(None).await.unwrap();
    let about: Vec<&str> = events.iter().map(|event| event.kind.as_str()).collect();
    let about: Vec<&str> = about.into_iter().filter(|kind| kind.starts_with("certificate")).collect();
    let pair = ["certificate_failed", "certificate_issued"];
    assert_eq!(about, [pair, pair].concat());
}

#[tokio::test(start_paused = true)]
async fn certificate_is_replaced_early_when_its_issuer_asks_for_that() {
    let machine = TestNode::with_cluster("node-1", 1).await;
    machine.deploy("project \"shop\"\nservice \"web\" { image \"web:1\"; port 80; route \"a.com\" }").await;
    let scheduled = async |number: usize| {
        until("the issuer has named a time", async || {
            let cluster = machine.cluster();
            let issued = cluster.certificates.shown("a.com").map(|(_, issued)| issued);
            let is_it = issued.is_some_and(|issued| {
                issued.renew_at.is_some() && issued.chain.contains(&number.to_string())
            });
            if is_it { Ok(()) } else { Err(format!("{issued:?}")) }
        })
        .await;
    };
    scheduled(1).await;
    pass(timings().renewal_info_pauses[0] * 2).await;
    assert_eq!(machine.acme.orders().len(), 1);
    machine.acme.recall("certificate 1 of a.com");
    pass(timings().renewal_info_pauses[0]).await;
    scheduled(2).await;
}

#[tokio::test(start_paused = true)]
async fn order_with_options_that_were_corrected_since_counts_as_no_failure() {
    let machine = TestNode::with_cluster("node-1", 1).await;
    let set_issuer = async |key: &str| {
        // The fake's key is the account's id.
        let external_account = Some(ExternalAccount { key_id: "ops".to_owned(), key: key.to_owned() });
        let directory = "https://ca.test/directory".to_owned();
        let issuer = SetIssuer {
            directory,
            ca: None,
            contact: None,
            external_account,
            dns_hook: None,
            dns_account: None,
        };
        machine.api().set_issuer(&issuer).await.unwrap();
    };
    machine.acme.refuse(Some("not yet"));
    machine.deploy("project \"shop\"\nservice \"web\" { image \"web:1\"; port 80; route \"a.com\" }").await;
    until("an order has failed", async || machine.acme.orders().pop().ok_or_else(String::new)).await;
    pass(secs(1)).await;
    machine.acme.refuse(None);
    set_issuer("d3Jvbmc").await;
    pass(timings().certificate_rest / 2).await;
    set_issuer("b3Bz").await;
    pass(timings().certificate_rest * 5).await;
    let certificates = &machine.cluster().certificates;
    assert!(certificates.shown("a.com").is_some(), "{certificates:?}");
}

#[tokio::test(start_paused = true)]
async fn certificates_that_a_removed_node_knows_are_revoked_once_they_are_not_shown() {
    let town = super::test_cluster::TestCluster::with_cluster(3, 71).await;
    let leader = town.leader().await;
    let machine = &town.machines[leader];
    let deploy = async |hosts: &str| {
        let begun = machine
            .begin(&format!("project \"shop\"\nservice \"web\" {{ image \"web:1\"; port 80; {hosts} }}"))
            .await;
        machine.end_of(begun.id).await
    };
    let chains = || -> Vec<String> {
        machine
            .cluster()
            .certificates
            .hosts
            .values()
            .filter_map(|host| Some(host.issued.as_ref()?.chain.to_string()))
            .collect()
    };
    deploy(r#"route "a.com"; route "b.com""#).await;
    let mut exposed = until("both are issued", async || {
        Some(chains()).filter(|all| all.len() == 2).ok_or_else(String::new)
    })
    .await;
    deploy(r#"route "a.com""#).await;
    let stolen = format!("node-{}", (leader + 1) % 3 + 1).parse().unwrap();
    machine.api().remove_node(&stolen, mill_api::nodes::RemoveQuery { force: true }).await.unwrap();
    let revoked = async || Some(machine.acme.revoked()).filter(|all| all.len() == 2).ok_or_else(String::new);
    let revoked = until("both are revoked", revoked).await;
    exposed.reverse();
    assert_eq!(revoked, exposed, "that without a route needs no successor");
    assert!(matches!(&chains()[..], [new] if !exposed.contains(new)));
}
