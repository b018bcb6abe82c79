//! Tests which containers the commands of `mill compose` start, keep and list.

use mill_api::tokens::CreateToken;
use mill_cli::Exit;
use mill_drivers_runtime::containers::{ExecOutcome, Script};
use mill_model::RoleName;

use super::client::{Client, only_node, run_test};
use super::machine::TestNode;
use super::{ms, until};

const MIGRATED: &str = "services:
  db: {image: registry.test/db:v1}
  migrate: {image: registry.test/migrate:v1, depends_on: [db]}
  web: {image: registry.test/web:v1, depends_on: {migrate: {condition: service_completed_successfully}}}
";

const STATES: &str = "compose ps -a --format {{.Service}}={{.State}}";

/// A project on one node.
struct Project {
    node: TestNode,
    root: Client,
}

impl Project {
    async fn new(compose: &str) -> Self {
        let node = only_node().await;
        let root = Client::on_node(&node);
        root.write("compose.yaml", compose);
        let project = Self { node, root };
        project.exits("migrate", 0);
        project
    }

    fn exits(&self, image: &str, code: u8) {
        self.node.fakes.containers.script(image, Script { ends: Some((ms(100), code)), ..Script::default() });
    }

    /// Runs a command, and returns the images of the containers that it has started, in order.
    async fn starts(&self, line: &str) -> String {
        let earlier = self.node.fakes.containers.started().len();
        self.root.expect(line, Exit::Ok).await;
        let started = self.node.fakes.containers.started().into_iter().skip(earlier);
        started.map(|launch| launch.image.repository).collect::<Vec<_>>().join(" ")
    }

    async fn states(&self) -> String {
        self.root.expect(STATES, Exit::Ok).await.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Returns a variable of the container that started last.
    fn variable(&self, name: &str) -> Option<String> {
        let launch = self.node.fakes.containers.started().pop().unwrap();
        launch.env.into_iter().find(|(own, _)| own == name).map(|(_, value)| value)
    }
}

#[test]
fn finished_migration_runs_again_without_becoming_a_release() {
    run_test(async || {
        let project = Project::new(&format!(
            "{MIGRATED}  seed: {{image: registry.test/seed:v1, x-mill: {{task: true}}}}"
        ))
        .await;
        project.exits("seed", 0);
        project.starts("compose up -d").await;
        let revision = async || {
            project.node.api().project_state(&"notes".parse().unwrap()).await.unwrap().unwrap().revision
        };
        let first = revision().await;

        for line in ["up -d", "up -d migrate", "restart migrate", "start"] {
            assert_eq!(project.starts(&format!("compose {line}")).await, "migrate", "{line}");
        }
        assert_eq!(project.starts("compose up -d seed").await, "seed");
        assert_eq!(project.starts("up").await, "");
        assert_eq!(revision().await, first);
    });
}

#[test]
fn created_service_starts_after_its_migration() {
    run_test(async || {
        let project = Project::new(MIGRATED).await;
        for line in ["compose start web", "start", "up"] {
            assert_eq!(project.starts("compose create").await, "");
            assert_eq!(project.starts(line).await, "db migrate web", "{line}");
            project.starts("compose down").await;
        }
    });
}

#[test]
fn failed_migration_is_listed_until_down() {
    run_test(async || {
        let project = Project::new(MIGRATED).await;
        project.exits("migrate", 3);
        project.root.expect("compose up -d", Exit::Failed).await;
        assert_eq!(project.states().await, "db=running migrate=exited web=created");
        project.root.expect("compose wait migrate", Exit::Program(3)).await;
        project.root.expect("compose start", Exit::Failed).await;

        project.starts("compose down").await;
        assert_eq!(project.states().await, "");
    });
}

#[test]
fn history_and_rollback_name_a_service_that_failed_after_its_first_start() {
    run_test(async || {
        let web = |image: &str| format!("services: {{web: {{image: registry.test/{image}:v1}}}}");
        let project = Project::new(&web("broken")).await;
        project
            .node
            .fakes
            .containers
            .script("broken", Script { ends: Some((ms(0), 1)), ..Script::default() });
        project.root.expect("up", Exit::Failed).await;
        project.root.write("compose.yaml", &web("web"));
        project.root.expect("up", Exit::Ok).await;

        let failure = "web failed after its start: exited with code 1";
        let history = project.root.expect("history", Exit::Ok).await;
        let marked: Vec<_> = history.lines().filter(|line| line.contains(failure)).collect();
        assert!(matches!(marked[..], [line] if line.contains("broken:v1")), "{history}");

        let rollback = project.root.expect("rollback", Exit::Failed).await;
        assert!(rollback.contains(&format!("in deploy #1, {failure}")), "{rollback}");
    });
}

#[test]
fn failed_deploy_names_the_previous_version_only_if_one_runs() {
    run_test(async || {
        let web = |image: &str| format!("services: {{web: {{image: registry.test/{image}:v1}}}}");
        let project = Project::new(&web("broken")).await;
        project
            .node
            .fakes
            .containers
            .script("broken", Script { ends: Some((ms(0), 1)), ..Script::default() });
        let error = project.root.expect("up", Exit::Failed).await;
        assert!(!error.contains("previous version"), "{error}");

        project.root.write("compose.yaml", &web("web"));
        project.root.expect("up", Exit::Ok).await;
        project.root.write("compose.yaml", &web("broken"));
        let error = project.root.expect("up", Exit::Failed).await;
        assert!(error.contains("web runs its previous version, with 1 of 1 replicas healthy"), "{error}");
    });
}

#[test]
fn rollback_warns_of_an_earlier_image_only_for_a_service_with_data() {
    run_test(async || {
        let file = |version: &str| {
            format!(
                "services:
  db: {{image: registry.test/db:{version}, volumes: ['data:/data']}}
  web: {{image: registry.test/web:{version}}}
volumes: {{data: {{}}}}"
            )
        };
        let project = Project::new(&file("v1")).await;
        project.starts("up").await;
        project.root.write("compose.yaml", &file("v2"));
        project.starts("up").await;

        let text = project.root.expect("rollback", Exit::Ok).await;
        assert!(text.contains("db returns to an earlier image") && !text.contains("web returns"), "{text}");
    });
}

#[test]
fn optional_dependency_may_fail() {
    run_test(async || {
        for condition in ["service_completed_successfully", "service_healthy"] {
            let project = Project::new(
                &MIGRATED.replace("service_completed_successfully", &format!("{condition}, required: false")),
            )
            .await;
            project.exits("migrate", 3);
            assert!(project.root.expect("compose up -d", Exit::Ok).await.contains("migrate has failed"));
            assert_eq!(project.states().await, "db=running migrate=exited web=running");
        }
    });
}

#[test]
fn job_runs_once_and_ends_an_attached_up() {
    run_test(async || {
        let project = Project::new("services: {job: {image: registry.test/job:v1, expose: [80]}}").await;
        for code in [0, 4] {
            project.exits("job", code);
            assert_eq!(project.starts("compose up").await, "job");
        }
        let output = project.root.expect("compose up --abort-on-container-failure", Exit::Program(4)).await;
        assert_eq!(output.matches("job-1 exited with code 4").count(), 1, "{output}");
    });
}

#[test]
fn service_keeps_the_defaults_of_the_command_that_created_it() {
    run_test(async || {
        let project =
            Project::new("services: {old: &own {image: registry.test/old:v1, ports: ['80/udp']}, new: *own}")
                .await;
        project.starts("up old").await;
        project.starts("compose up -d").await;
        let port = project.root.expect("compose port --protocol udp new 80", Exit::Ok).await;

        for line in ["up", "compose up -d"] {
            assert_eq!(project.starts(line).await, "");
        }
        project.starts("compose down").await;
        project.starts("compose up -d").await;
        assert_eq!(project.root.expect("compose port --protocol udp new 80", Exit::Ok).await, port);
        project.root.expect("compose port --protocol udp old 80", Exit::Failed).await;
    });
}

#[test]
fn service_restarts_with_its_dependency_and_after_its_hooks() {
    run_test(async || {
        let compose = "services:
  db: {image: registry.test/db:v1}
  web:
    image: registry.test/web:v1
    depends_on: {db: {condition: service_healthy, restart: true}}
    pre_start: [{image: registry.test/migrate:v1}, {image: registry.test/seed:v1}]
";
        let project = Project::new(compose).await;
        project.exits("seed", 0);
        for (line, started) in [
            ("up -d --wait", "db migrate seed web"),
            ("up -d", ""),
            ("restart db", "db web"),
            ("restart --no-deps db", "db"),
            ("stop web", ""),
            ("start web", "migrate seed web"),
            ("up -d --force-recreate --no-deps web", "migrate seed web"),
        ] {
            assert_eq!(project.starts(&format!("compose {line}")).await, started, "{line}");
        }

        project.root.write("compose.yaml", &compose.replace("db:v1", "db:v2"));
        assert_eq!(project.starts("compose --dry-run up").await, "");
        assert_eq!(project.starts("compose up -d --no-recreate --scale web=2").await, "web");
        assert_eq!(project.starts("compose up -d").await, "db migrate seed web");
    });
}

#[test]
fn one_off_containers_are_listed_and_removed_but_other_tasks_are_not() {
    run_test(async || {
        let project = Project::new(MIGRATED).await;
        for line in [
            "compose run -d --no-deps migrate",
            "compose run -d --rm --no-deps migrate",
            "compose run -d --rm db",
            "run -d --project notes registry.test/other:v1",
        ] {
            project.starts(line).await;
        }
        until("the migrations exit", async || {
            let states = project.states().await;
            if states == "db=running migrate=exited" { Ok(()) } else { Err(states) }
        })
        .await;

        project.starts("compose down --remove-orphans").await;
        assert_eq!(project.states().await, "");
        assert_eq!(project.node.fakes.containers.running().len(), 1);
    });
}

#[test]
fn run_finds_a_volume_by_the_name_that_docker_gives_it() {
    run_test(async || {
        let compose = "services: {db: {image: registry.test/db:v1, volumes: ['data:/data', 'files:/files']}}
volumes: {data: {}, files: {name: uploads}}";
        let project = Project::new(compose).await;
        project.starts("compose up -d").await;
        assert!(project.root.expect("compose -p shop up -d", Exit::Ok).await.contains("aren't shared"));

        project.starts("compose run -d -v notes_data:/from -v uploads:/also db").await;
        project.root.expect("compose run -d -v shop_data:/from db", Exit::Failed).await;
        assert_eq!(project.node.api().volumes().await.unwrap().len(), 4);
    });
}

#[test]
fn password_is_unset_only_by_the_file_that_had_it() {
    run_test(async || {
        let compose = "services: {web: {image: registry.test/web:v1, environment: [ADMIN_TOKEN]}}";
        let project = Project::new(compose).await;
        project.root.write(".env", "ADMIN_TOKEN=tulip");
        project.starts("up").await;
        let clone = Client::on_node(&project.node);
        clone.write("compose.yaml", compose);
        clone.write(".env", "OTHER=1");

        std::fs::remove_file(project.root.path(".env")).unwrap();
        for (line, expected) in
            [(None, Some("tulip")), (Some(""), None), (Some("ADMIN_TOKEN=rose"), Some("rose"))]
        {
            if let Some(line) = line {
                project.root.write(".env", line);
            }
            for client in [&project.root, &clone, &project.root] {
                client.expect("up", Exit::Ok).await;
                assert_eq!(project.variable("ADMIN_TOKEN").as_deref(), expected, "{line:?}");
            }
        }
    });
}

#[test]
fn admin_grants_outside_paths_with_one_answer() {
    run_test(async || {
        let compose = "services:
  web: {image: registry.test/web:v1, volumes: ['/usr/share:/share:ro']}
  runner: {image: registry.test/runner:v1, volumes: ['/var/run/docker.sock:/var/run/docker.sock'], x-mill: {docker-socket: mount}}
";
        let mut project = Project::new(compose).await;
        let mut deployer = Client::remote(&project.node, &CreateToken::new(RoleName::Deployer)).await;
        deployer.answer = Some("y");
        deployer.write("compose.yaml", compose);
        deployer.expect("compose up -d", Exit::Failed).await;

        project.root.answer = Some("y");
        let refusal = project.root.expect("compose up -d --yes", Exit::Failed).await;
        assert!(
            refusal.contains("--allow-mount web=/usr/share --allow-mount runner=/run/docker.sock"),
            "{refusal}"
        );
        assert_eq!(project.root.expect("compose up -d", Exit::Ok).await.matches("[y/N]").count(), 1);
        deployer.expect("compose up -d --force-recreate", Exit::Ok).await;

        project.root.write("compose.yaml", &compose.replace("/usr/share", "/var/lib"));
        project.root.expect("compose up -d", Exit::Failed).await;
    });
}

#[test]
fn service_in_another_network_needs_its_owner() {
    run_test(async || {
        let project = Project::new(
            "services:
  vpn: {image: registry.test/vpn:v1}
  migrate: {image: registry.test/migrate:v1, network_mode: 'service:vpn'}
",
        )
        .await;
        for line in ["compose up -d --no-deps migrate", "compose run -d --no-deps migrate"] {
            let error = project.root.expect(line, Exit::Failed).await;
            assert!(error.contains("the network of vpn, which isn't running"), "{error}");
        }
        assert_eq!(project.starts("compose run -d migrate").await, "vpn migrate");
    });
}

#[test]
fn failed_pre_stop_hook_fails_the_command() {
    run_test(async || {
        let project =
            Project::new("services: {db: {image: registry.test/db:v1, pre_stop: [{command: flush}]}}").await;
        let exec = ExecOutcome { code: 3, output: "disk full".to_owned() };
        project.node.fakes.containers.script("db", Script { exec, ..Script::default() });
        for line in ["compose stop", "compose down"] {
            project.starts("compose up -d").await;
            let error = project.root.expect(line, Exit::Failed).await;
            assert!(error.contains("`flush` exited with code 3: disk full"), "{error}");
            project.root.expect(line, Exit::Ok).await;
        }
    });
}

#[test]
fn failed_pre_stop_hook_keeps_the_volumes_until_the_command_is_repeated() {
    run_test(async || {
        let project = Project::new(
            "services: {db: {image: registry.test/db:v1, volumes: ['data:/data'], pre_stop: [{command: dump}]}}
volumes: {data: {}}",
        )
        .await;
        let exec = ExecOutcome { code: 3, output: String::new() };
        project.node.fakes.containers.script("db", Script { exec, ..Script::default() });
        let has_volume = async || project.node.api().volumes().await.unwrap().iter().any(|it| !it.deleted);

        for line in ["compose down -v", "down -v --yes", "down --purge --yes"] {
            project.starts("compose up -d").await;
            let error = project.root.expect(line, Exit::Failed).await;
            assert!(has_volume().await && error.contains("no data was deleted"), "{line}: {error}");
            project.root.expect(line, Exit::Ok).await;
            assert!(!has_volume().await, "{line}");
        }
    });
}

#[test]
fn volume_without_a_project_is_that_of_the_directory_or_its_environment() {
    run_test(async || {
        let project = Project::new(
            "x-mill: {environments: {production: {}, staging: {}}}
services: {db: {image: registry.test/db:v1, volumes: ['db_data:/data']}}
volumes: {db_data: {}}",
        )
        .await;
        for line in ["up", "down", "up --env staging", "down --env staging"] {
            project.root.expect(line, Exit::Ok).await;
        }

        let elsewhere = Client::on_node(&project.node);
        let error = elsewhere.expect("volume delete db_data --yes", Exit::Usage).await;
        assert!(error.contains("`PROJECT/db-data`"), "{error}");
        for (option, deleted) in [("--env staging", "notes-staging/db-data"), ("", "notes/db-data")] {
            let text = project.root.expect(&format!("volume delete db_data --yes {option}"), Exit::Ok).await;
            assert!(text.contains(&format!("deleted the volume {deleted}")), "{text}");
        }
    });
}

#[test]
fn long_project_name_never_selects_another_project() {
    run_test(async || {
        let project = Project::new("services: {db: {image: registry.test/db:v1}}").await;
        let name = "a".repeat(40);
        assert_eq!(project.starts(&format!("compose -p {name}-1 up -d")).await, "db");
        for command in ["up -d", "down -v", "stop"] {
            let error = project.root.expect(&format!("compose -p {name}-2 {command}"), Exit::Failed).await;
            assert!(error.contains("would be one project"), "{error}");
        }
        project.root.expect(&format!("compose -p {name} down -v"), Exit::Failed).await;
        let listed = project.root.expect(&format!("compose -p {name}-1 --compatibility ps"), Exit::Ok).await;
        assert!(listed.contains(&format!("{name}-1_db_1")), "{listed}");
    });
}

#[test]
fn restart_runs_a_migration_with_its_new_files() {
    run_test(async || {
        let project =
            Project::new(&MIGRATED.replace("depends_on: [db]", "volumes: ['./step.sql:/step.sql:ro']")).await;
        project.root.write("step.sql", "one");
        project.starts("compose up -d").await;
        project.root.write("step.sql", "two");
        assert_eq!(project.starts("compose restart migrate").await, "migrate");
        let output = project.root.expect("compose up -d", Exit::Ok).await;
        assert!(output.contains("started notes/migrate"), "{output}");
    });
}

#[test]
fn dry_run_names_the_volumes_that_would_be_renewed() {
    run_test(async || {
        let project = Project::new("services: {db: {image: registry.test/db:v1, volumes: [/data]}}").await;
        project.starts("compose up -d").await;
        let output = project.root.expect("compose --dry-run up -d -V", Exit::Ok).await;
        assert!(output.contains("anon-db-data-1 is deleted if the deploy succeeds"), "{output}");
    });
}

#[test]
fn env_file_of_another_machine_drops_no_password_silently() {
    run_test(async || {
        let compose = "services: {db: {image: registry.test/db:v1, env_file: .env}}";
        let project = Project::new(compose).await;
        project.root.write(".env", "DB_PASSWORD=tulip123");
        project.starts("compose up -d").await;
        let other = Client::on_node(&project.node);
        other.write("compose.yaml", compose);
        other.write(".env", "MODE=fast");
        let output = other.expect("compose up -d", Exit::Ok).await;
        assert!(output.contains("warning: db loses DB_PASSWORD"), "{output}");
    });
}

#[test]
fn domain_outlasts_the_volumes() {
    run_test(async || {
        let project =
            Project::new("services: {web: {image: registry.test/web:v1, expose: [80], volumes: [/data]}}")
                .await;
        for line in ["deploy --domain notes.localhost", "compose down -v", "compose up -d"] {
            project.starts(line).await;
        }
        assert_eq!(project.node.api().routes().await.unwrap()[0].host, "notes.localhost");
    });
}
