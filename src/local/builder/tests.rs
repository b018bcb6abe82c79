//! Tests builds with Buildah, which is also Podman's builder.

use std::fs;
use std::process::Command;

use mill_model::{BuildSpec, SecretBox};
use tempfile::TempDir;

use super::{Build, BuildError, Builder};

/// Stands for Podman's `docker` wrapper, and saves the configuration of the image.
const WRAPPER: &str = r#"own="--root $PWD/store --runroot $PWD/run --storage-driver vfs"
buildah $own "$@" && buildah $own inspect --type image --format '{{.Config}}' localhost/web > config"#;

/// Builds with a script in place of the builder. Returns the script's directory, whose file `calls` has its arguments.
async fn build(builder: Builder, script: &str, dockerfile: &str, arguments: &[&str]) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    fs::create_dir(path.join("context")).unwrap();
    fs::write(
        path.join("script"),
        format!("#!/bin/sh\ncd {}\necho \"$@\" >> calls\n{script}\n", path.display()),
    )
    .unwrap();
    // A file that this process has written may still be open in the child of another test, and then can't be executed.
    assert!(
        Command::new("install")
            .args(["script", builder.program()])
            .current_dir(path)
            .status()
            .unwrap()
            .success()
    );
    let spec = BuildSpec {
        context: path.join("context").display().to_string(),
        dockerfile: "Dockerfile".into(),
        inline: Some(format!("FROM scratch\n{dockerfile}")),
        flags: arguments.iter().map(|argument| ("build-arg", Some(argument.to_string()))).collect(),
        environment: vec![("PATH".to_owned(), SecretBox::new(format!("{}:/usr/bin:/bin", path.display())))],
        image: None,
    };
    let build = Build { spec: &spec, name: "localhost/web", platform: "linux/amd64" };
    builder.build_locally(build, &mut |_| {}).await.expect("this test needs root and buildah");
    directory
}

fn read(directory: &TempDir, name: &str) -> String {
    fs::read_to_string(directory.path().join(name)).unwrap()
}

#[tokio::test]
async fn health_check_is_kept_when_docker_is_a_wrapper_of_podman() {
    let directory = build(Builder::Docker, WRAPPER, "HEALTHCHECK CMD [\"/check\"]", &[]).await;
    let config: serde_json::Value = serde_json::from_str(&read(&directory, "config")).unwrap();
    assert_eq!(config["config"]["Healthcheck"]["Test"][1], "/check");
}

#[tokio::test]
async fn build_arguments_arrive_in_the_environment_unless_they_would_configure_the_builder() {
    let dockerfile = "ARG NPM_TOKEN\nARG EMPTY=default\nARG TMPDIR\nLABEL seen=$NPM_TOKEN,$EMPTY,$TMPDIR";
    let arguments = ["NPM_TOKEN=hunter=2", "EMPTY=", "TMPDIR=/in/image"];
    let directory = build(Builder::Docker, WRAPPER, dockerfile, &arguments).await;
    let config: serde_json::Value = serde_json::from_str(&read(&directory, "config")).unwrap();
    assert_eq!(config["config"]["Labels"]["seen"], "hunter=2,,/in/image");
    let calls = read(&directory, "calls");
    assert!(!calls.contains("hunter") && calls.contains("TMPDIR=/in/image"), "{calls}");
}

#[tokio::test]
async fn old_buildctl_gets_the_values_only_after_it_has_refused_the_names() {
    let script =
        r#"case "$*" in *A=1*) ;; *) echo 'error: invalid opt: invalid value build-arg:A'; exit 1;; esac"#;
    let calls = read(&build(Builder::Buildctl, script, "", &["A=1"]).await, "calls");
    assert_eq!(calls.lines().map(|call| call.contains("A=1")).collect::<Vec<_>>(), [false, true]);
}

#[tokio::test]
async fn builder_gets_the_platform_even_if_it_is_that_of_the_client() {
    let calls = read(&build(Builder::Docker, "", "", &[]).await, "calls");
    assert!(calls.contains("--platform=linux/amd64"), "{calls}");
}

#[test]
fn only_a_refused_executable_points_to_a_missing_emulator() {
    let failed = |line: &str| BuildError::Failed {
        program: "docker",
        status: Default::default(),
        lines: vec!["STEP 3/3: RUN make".to_owned(), line.to_owned()],
    };
    assert!(failed("exec /bin/sh: exec format error").lacks_emulation());
    assert!(failed("exec container process `/bin/sh`: Exec format error").lacks_emulation());
    assert!(!failed("/bin/sh: make: not found").lacks_emulation());
}
