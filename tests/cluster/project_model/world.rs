//! The node and the clients of one sequence. It runs commands, and reports what the containers show.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::future::{pending, ready};
use std::path::PathBuf;

use mill_api::tokens::CreateToken;
use mill_cli::Exit;
use mill_drivers_runtime::containers::{Launch, Script};
use mill_model::{ContainerName, Phase, RoleName};
use tokio::sync::Notify;

use super::gate::Gate;
use super::model::{Checkout, Container};
use super::steps::{Command, Environment, Fault, Flaw, Service, Storage, User, Verb};
use crate::cluster::client::{Client, Output, only_node};
use crate::cluster::machine::TestNode;
use crate::cluster::{ms, pass, secs, until};

/// Replaces a command line with those that really run, to plant a fault. The last one gives the result.
pub(super) type Rewrite = fn(&str) -> Vec<String>;

pub(super) fn unchanged(line: &str) -> Vec<String> {
    vec![line.to_owned()]
}

pub(super) struct World {
    node: TestNode,
    clients: BTreeMap<User, Client>,
    rewrite: Rewrite,
}

/// All that a command may change in one environment.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Snapshot {
    pub(super) containers: BTreeMap<Service, BTreeSet<ContainerName>>,
    /// Each secret with its version.
    secrets: Vec<(String, u32)>,
    pub(super) volumes: BTreeSet<String>,
    hosts: BTreeSet<String>,
    last_deploy: Option<u64>,
}

impl World {
    pub(super) async fn new(rewrite: Rewrite) -> Self {
        let node = only_node().await;
        let containers = &node.fakes.containers;
        containers.script("web", Script { obeys_after: Some(secs(3)), ..Script::default() });
        containers.script("crash", Script { ends: Some((ms(100), 1)), ..Script::default() });

        let mut clients = BTreeMap::from([(User::Node, Client::on_node(&node))]);
        for user in [User::Laptop, User::StaleLaptop, User::Ci, User::Elsewhere, User::PreviewCi] {
            let client = Client::remote(&node, &token_of(user)).await;
            client.write("data/rows", "the developer's rows");
            clients.insert(user, client);
        }
        Self { node, clients, rewrite }
    }

    /// Gives the command's user a checkout, and returns their shell.
    pub(super) fn client(&self, command: &Command, checkout: &Checkout) -> Client {
        let mut client = self.clients[&command.user].clone();
        if command.user != User::Elsewhere {
            let flaw = if let Verb::Up { flaw, .. } = command.verb { flaw } else { None };
            client.write("compose.yaml", &compose_file(checkout, command.environment, flaw));
            let password = format!("password-{}", checkout.password);
            client.write(".env", &format!("DB_PASSWORD={password}\n"));
            // After a first deploy from a terminal, only the shell overrides the stored value.
            client.shell.variables.insert("DB_PASSWORD".to_owned(), password);
        }
        client.answer = command.user.has_terminal().then_some(if command.consents { "y" } else { "" });
        client
    }

    pub(super) async fn run(&self, client: &Client, line: &str) -> Output {
        let mut output = Output { exit: Exit::Ok, text: String::new() };
        for line in (self.rewrite)(line) {
            output = client.run(&line).await;
        }
        output
    }

    /// Runs a command with a fault. Returns its output, unless it was killed, and that of `rival`.
    pub(super) async fn run_with(
        &self,
        mut client: Client,
        line: &str,
        fault: &Fault,
        rival: impl Future<Output = Option<Output>>,
    ) -> (Option<Output>, Option<Output>) {
        let (Fault::Kill { request } | Fault::Race { request, .. }) = fault;
        let gate = Gate::before(&mut client).await;
        let reached = Notify::new();
        let hold = async {
            reached.notify_one();
            match fault {
                Fault::Kill { .. } => pending().await,
                // The rival's request is accepted within that time.
                Fault::Race { .. } => pass(secs(1)).await,
            }
        };
        let forward = async {
            for _ in 1..*request {
                gate.pass(ready(())).await;
            }
            gate.pass(hold).await;
            loop {
                gate.pass(ready(())).await;
            }
        };

        let first = async {
            let output = tokio::select! {
                output = self.run(&client, line) => Some(output),
                () = reached.notified(), if matches!(fault, Fault::Kill { .. }) => None,
                never = forward => never,
            };
            reached.notify_one();
            output
        };
        let second = async {
            if matches!(fault, Fault::Race { .. }) {
                reached.notified().await;
            }
            rival.await
        };
        tokio::join!(first, second)
    }

    /// Waits until no deploy or transfer is open, and each container is healthy.
    pub(super) async fn settle(&self) {
        until("the node is idle", async || {
            let cluster = self.node.cluster();
            let open = cluster.deploys.values().find(|deploy| deploy.outcome.is_none());
            let busy = cluster.allocs.values().find(|it| it.is_live() && it.status.phase != Phase::Healthy);
            match (open, busy) {
                (None, None) if cluster.active_transfers().next().is_none() => Ok(()),
                _ => Err(format!("{:?}, {:?}", open.map(|it| &it.steps), busy.map(|it| &it.status))),
            }
        })
        .await;
    }

    pub(super) fn running(&self) -> BTreeSet<ContainerName> {
        self.node.fakes.containers.running()
    }

    pub(super) fn snapshot(&self, environment: Environment) -> Snapshot {
        let cluster = self.node.cluster();
        let project = environment.project().parse().unwrap();
        let mut containers: BTreeMap<Service, BTreeSet<ContainerName>> = BTreeMap::new();
        for name in self.running() {
            let workload = &cluster.allocs[&name.alloc].workload;
            let service = Service::ALL.into_iter().find(|service| service.name() == workload.name.as_str());
            if let Some(service) = service
                && workload.project == project
            {
                containers.entry(service).or_default().insert(name);
            }
        }

        let secrets = cluster.secrets().filter(|(id, _)| id.scope.project() == Some(&project));
        let volumes = cluster.volumes.iter().filter(|(id, it)| id.project == project && !it.is_deleted);
        let routes = cluster.routes().into_iter().filter(|(service, _)| service.project == project);
        let deploys = cluster.deploys.values().filter(|deploy| deploy.project == project);
        Snapshot {
            containers,
            secrets: secrets.map(|(id, secret)| (id.to_string(), secret.latest)).collect(),
            volumes: volumes.map(|(id, _)| id.to_string()).collect(),
            hosts: routes.map(|(_, route)| route.host.clone()).collect(),
            last_deploy: deploys.map(|deploy| deploy.id.0).max(),
        }
    }

    pub(super) fn containers(&self, environment: Environment) -> BTreeMap<Service, Vec<Container>> {
        let started = self.node.fakes.containers.started();
        let describe = |name: &ContainerName| {
            let Launch { image, env, options, .. } =
                started.iter().find(|launch| launch.name == *name).unwrap();
            Container {
                image: format!("{}:{}", image.repository, image.tag.as_deref().unwrap_or_default()),
                has_host_path: !options.mounts.is_empty(),
                password: env.iter().find(|(name, _)| name == "DB_PASSWORD").map(|(_, value)| value.clone()),
            }
        };
        let running = self.snapshot(environment).containers.into_iter();
        running.map(|(service, names)| (service, names.iter().map(describe).collect())).collect()
    }

    /// Returns the file in which the running database keeps its rows.
    pub(super) fn rows_file(&self, environment: Environment) -> Option<PathBuf> {
        let name = self.snapshot(environment).containers.remove(&Service::Db)?.pop_first()?;
        let launch = self.node.fakes.containers.started().into_iter().find(|it| it.name == name)?;
        let volume = launch.mounts.iter().find(|mount| mount.path == "/data").map(|it| it.source.clone());
        let directory = launch.options.mounts.first().map(|mount| PathBuf::from(&mount.source));
        Some(volume.or(directory).unwrap().join("rows"))
    }
}

fn token_of(user: User) -> CreateToken {
    match user {
        User::PreviewCi => {
            let request = serde_json::json!({"role": "deployer", "project_patterns": ["notes-pr-*"]});
            serde_json::from_value(request).unwrap()
        }
        User::Ci => CreateToken::new(RoleName::Deployer),
        _ => CreateToken::new(RoleName::Admin),
    }
}

fn compose_file(checkout: &Checkout, environment: Environment, flaw: Option<Flaw>) -> String {
    let Checkout { version, replicas, storage, has_agent, has_profile, has_network, .. } = checkout;
    let crashes = flaw == Some(Flaw::CrashingImage);
    let image = if crashes { "crash" } else { "web" };
    let kind = match flaw {
        Some(Flaw::ServiceAsTask) => "x-mill: {task: true}".to_owned(),
        _ => format!(
            "restart: always
    deploy: {{replicas: {replicas}}}"
        ),
    };
    let source = match storage {
        Storage::Volume(key) => key,
        Storage::Directory | Storage::HostPath => "./data",
    };
    // If a preview got all of the node's CPUs, no other environment could start a container.
    let cpus = if environment == Environment::Preview { "4" } else { "0.1" };
    let mut text = format!(
        "name: notes
x-mill:
  environments:
    staging: {{domain: web=staging.notes.test}}
services:
  web:
    image: registry.test/{image}:v{version}
    depends_on: [db]
    expose: [80]
    healthcheck: {{test: [CMD, 'true'], disable: {crashes}}}
    environment: {{DB_PASSWORD: '${{DB_PASSWORD}}'}}
    {kind}
  db:
    image: registry.test/db:v1
    restart: always
    environment: {{DB_PASSWORD: '${{DB_PASSWORD}}'}}
    volumes: ['{source}:/data']
    deploy: {{resources: {{reservations: {{cpus: '{cpus}'}}}}}}
"
    );
    if *has_network {
        text.push_str("    networks: [default, back]\n");
    }
    if *has_agent {
        text.push_str(
            "  agent:\n    image: registry.test/agent:v1\n    restart: always\n    deploy: {mode: global}\n",
        );
        if *has_profile {
            text.push_str("    profiles: [ops]\n");
        }
    }
    if *has_network {
        text.push_str("networks:\n  back: {name: backend}\n");
    }
    if let Storage::Volume(key) = storage {
        writeln!(text, "volumes:\n  {key}:").unwrap();
    }
    text
}
