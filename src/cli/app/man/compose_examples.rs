//! Lists the examples of the `mill compose` commands.

use super::Example;

pub(super) const EXAMPLES: &[(&str, &[Example])] = &[
    ("compose up", &[("mill compose up -d --wait", "Start the project, and wait until it is healthy.")]),
    ("compose create", &[("mill compose create", "Store the project without starting it.")]),
    ("compose scale", &[("mill compose scale worker=3", "Run three replicas of worker.")]),
    ("compose wait", &[("mill compose wait tests", "Wait for tests, and return its exit code.")]),
    ("compose top", &[("mill compose top web", "List the processes of web.")]),
    ("compose images", &[("mill compose images", "List the image of each container.")]),
    ("compose events", &[("mill compose events --json", "Follow starts and exits as lines of JSON.")]),
    ("compose down", &[("mill compose down -v", "Remove the project and delete its volumes.")]),
    ("compose start", &[("mill compose start worker", "Start the stopped service.")]),
    ("compose stop", &[("mill compose stop -t 60 db", "Give db a minute to shut down.")]),
    ("compose restart", &[("mill compose restart web", "Restart web.")]),
    ("compose kill", &[("mill compose kill -s HUP proxy", "Ask proxy to reload its configuration.")]),
    ("compose rm", &[("mill compose rm -sf worker", "Stop and remove worker.")]),
    ("compose run", &[("mill compose run --rm web migrate", "Run a migration in a new container of web.")]),
    ("compose exec", &[("mill compose exec -T -u postgres db pg_dump shop", "Dump a database to stdout.")]),
    ("compose cp", &[("mill compose cp db:/tmp/dump.sql .", "Copy a file out of db.")]),
    ("compose logs", &[("mill compose logs --tail 100 -f web", "Follow the logs of web.")]),
    ("compose ps", &[("mill compose ps -a --format json", "List all containers as lines of JSON.")]),
    ("compose ls", &[("mill compose ls --all", "List all projects.")]),
    ("compose port", &[("mill compose port web 80", "Show where port 80 of web is published.")]),
    ("compose pull", &[("mill compose pull web", "Have the next `up` use the newest image of web.")]),
    ("compose push", &[("mill compose push web", "Push the built image of web to its registry.")]),
    ("compose build", &[("mill compose build --no-cache web", "Rebuild the image of web.")]),
    ("compose version", &[("mill compose version --short", "Print only the version number.")]),
];
