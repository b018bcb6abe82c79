//! Tests what a user learns of a scheduled task.

use std::time::Duration;

use mill_cli::Exit;

use super::client::{Client, only_node, run_test};
use super::until;

#[test]
fn run_that_holds_up_later_ones_for_an_hour_is_a_problem() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        root.write(
            "mill.kdl",
            r#"task "report" { image "registry.test/report:v1"; timeout "9h"; schedule "*/5 * * * *"; }"#,
        );
        root.expect("up", Exit::Ok).await;
        node.fakes.clock.jump_forward(Duration::from_mins(5));
        until("the job runs", async || node.fakes.containers.running().pop_first().ok_or_else(String::new))
            .await;

        for (minutes, is_stuck) in [(20, false), (45, true)] {
            node.fakes.clock.jump_forward(Duration::from_mins(minutes));
            for line in ["status", "why report"] {
                let text = root.run(line).await.text;
                assert_eq!(
                    text.contains("is still running, so no run has started"),
                    is_stuck,
                    "{line}: {text}"
                );
            }
        }
    });
}
