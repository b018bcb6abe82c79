//! Tests that the passwords of `mill compose run` reach only its own container.

use mill_api::tokens::CreateToken;
use mill_cli::Exit;
use mill_drivers_runtime::containers::Script;
use mill_model::RoleName;

use super::client::{Client, only_node, run_test};
use super::machine::TestNode;
use super::ms;

const COMPOSE: &str = "services:
  db: {image: registry.test/db:v1, environment: {DB_PASSWORD: '${DB_PASSWORD}'}}
  job: {image: registry.test/job:v1, profiles: [tools], depends_on: [db], environment: {DB_PASSWORD: '${DB_PASSWORD}'}}
";

/// Returns the image and the password of each container that has started.
fn passwords(node: &TestNode) -> Vec<String> {
    let describe = |launch: mill_drivers_runtime::containers::Launch| {
        let (_, password) = launch.env.iter().find(|(name, _)| name == "DB_PASSWORD").unwrap();
        format!("{}={password}", launch.image.repository)
    };
    node.fakes.containers.started().into_iter().map(describe).collect()
}

#[test]
fn password_of_a_run_reaches_no_service() {
    run_test(async || {
        let node = only_node().await;
        node.fakes.containers.script("job", Script { ends: Some((ms(100), 0)), ..Script::default() });
        let ci = Client::remote(&node, &CreateToken::new(RoleName::Deployer)).await;
        ci.write("compose.yaml", COMPOSE);
        let with = |password: &str| {
            let mut client = ci.clone();
            client.shell.variables.insert("DB_PASSWORD".to_owned(), password.to_owned());
            client
        };

        with("production").expect("up", Exit::Ok).await;
        with("experiment").expect("compose run -d job", Exit::Ok).await;
        ci.expect("up", Exit::Ok).await;
        ci.expect("compose run -d job", Exit::Ok).await;
        assert_eq!(passwords(&node), ["db=production", "job=experiment", "job=production"]);

        ci.expect("secret set notes/DB_PASSWORD staged", Exit::Ok).await;
        with("production").expect("compose run -d job", Exit::Ok).await;
        assert_eq!(passwords(&node)[3..], ["job=production"]);
    });
}
