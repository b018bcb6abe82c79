//! Tests of reading the files that a command names.

use std::io;

use super::kdl::read;
use std::path::PathBuf;

use mill_api::deploys::DeployRequest;
use mill_api::plan::Warning;

use super::args::ProjectSpelling;
use super::*;
use crate::exit::Exit;
use crate::tests::{fixtures, golden};

const GOOD: &str = r#"
service "web" {
image "nginx:1"
}
task "migrate" {
image "nginx:1"
}
"#;

fn here() -> Invocation {
    Invocation::in_directory("/nonexistent".as_ref())
}

fn of(file: impl Into<PathBuf>) -> FileArgs {
    FileArgs {
        source: SourceArgs { files: vec![file.into()], ..SourceArgs::default() },
        ..FileArgs::default()
    }
}

fn named(args: &FileArgs, project: &str) -> FileArgs {
    FileArgs {
        source: SourceArgs { project: ProjectSpelling::parse(project).ok(), ..args.source.clone() },
        ..FileArgs::default()
    }
}

fn in_directory(name: &str, text: &str) -> (tempfile::TempDir, FileArgs) {
    let holder = tempfile::tempdir().unwrap();
    let directory = holder.path().join(name);
    std::fs::create_dir(&directory).unwrap();
    std::fs::write(directory.join(FILE), text).unwrap();
    let file = directory.join(FILE);
    (holder, of(file))
}

impl FileArgs {
    fn read_offline(&self, services: &[String], is_on_node: bool) -> Result<Deployment, CliError> {
        self.prepare(self.source.format(&here())?, services, is_on_node)
    }
}

#[test]
fn a_file_is_sent_as_it_is_with_its_directorys_name() {
    let (_holder, args) = in_directory("My Shop", GOOD);
    let images = vec![parse_image("web=nginx:2").unwrap()];
    let request =
        FileArgs { images: images.clone(), ..args.clone() }.read_offline(&[], true).unwrap().request;
    assert_eq!(request.source, GOOD);
    assert_eq!(request.default_project.as_str(), "my-shop");
    assert_eq!(request.images, images.into_iter().collect());
    assert_eq!(args.source.whose(&here()).unwrap().unwrap().as_str(), "my-shop");
    let gone = of(args.source.files[0].with_file_name("none"));
    assert_eq!(
        gone.source.whose(&here()).unwrap_err().exit,
        Exit::Usage,
        "a file that was named must be there"
    );
    assert_eq!(SourceArgs::default().whose(&here()).unwrap(), None);
}

#[test]
fn a_bad_file_is_refused_with_every_complaint_before_anyone_is_asked() {
    let (_holder, args) = in_directory("shop", "service \"web\" {\n    replica 2\n    prot 80\n}\n");
    let mut error = args.read_offline(&[], true).unwrap_err();
    assert_eq!(error.exit, Exit::Usage);
    let complaints = &mut error.config.as_mut().unwrap().complaints.list;
    assert!(complaints.len() >= 3, "{complaints:?}");
    for complaint in complaints {
        complaint.file = FILE.to_owned();
    }
    let texts = &mut error.config.as_mut().unwrap().texts;
    *texts = texts.values().map(|text| (FILE.to_owned(), text.clone())).collect();
    error.message = "mill.kdl can't be deployed".to_owned();
    golden::check("bad_config", &error.render(&fixtures::terminal()));
    golden::check("bad_config_json", &(error.json(&crate::ui::Scope::NONE) + "\n"));
    assert!(args.source.whose(&here()).is_err());
}

#[test]
fn options_that_do_not_fit_the_file_are_refused() {
    let (_holder, args) = in_directory("dir", &format!("project \"shop\"\n{GOOD}"));
    let image = |text: &str| vec![parse_image(text).unwrap()];
    let twice = [image("web=a"), image("web=b")].concat();
    for (args, hint) in [
        (FileArgs { images: image("wbe=nginx:2"), ..args.clone() }, "it has: web, migrate"),
        (FileArgs { images: twice, ..args.clone() }, "remove one"),
        (named(&args, "blog"), "omit `--project`"),
        (of("/nonexistent/mill.kdl"), "`-f FILE`"),
        (of("/"), "check that it is a file"),
    ] {
        let error = args.read_offline(&[], true).unwrap_err();
        assert_eq!(error.exit, Exit::Usage);
        assert!(error.hint.as_ref().unwrap().contains(hint), "{error:?}");
    }
    assert!(named(&args, "shop").read_offline(&[], true).is_ok());
    assert!(parse_image("web").is_err() && parse_image("web=A B").is_err());
}

#[test]
fn a_file_that_is_too_long_or_no_text_is_refused_unread() {
    let endless = io::repeat(b'x');
    assert!(read(endless, "f").unwrap_err().because[0].reason.contains("1024 KiB"));
    let latin = read(&b"# caf\xe9"[..], "f").unwrap_err().render(&fixtures::terminal());
    assert!(latin.contains("f:1:6") && latin.contains("Windows-1252 it is `é`"), "{latin}");
    assert_eq!(read(&b"ok"[..], "f").unwrap(), "ok");
    assert_eq!(read(&b"\xff\xfeo\0k\0"[..], "f").unwrap(), "\u{feff}ok");
}

#[test]
fn complaints_of_a_server_that_point_nowhere_are_drawn_all_the_same() {
    let (_holder, args) = in_directory("shop", "service \"web\" {\n    replica 2\n}\n");
    let mut error = args.read_offline(&[], true).unwrap_err();
    for complaint in &mut error.config.as_mut().unwrap().complaints.list {
        complaint.place.start = 99_999;
        complaint.place.end = 7;
        complaint.place.line = 0;
        complaint.place.column = 0;
        complaint.place.end_line = usize::MAX;
    }
    assert!(error.render(&fixtures::terminal()).contains("replica"));
}

#[test]
fn compose_file_is_known_by_name_or_content_and_its_errors_point_into_it() {
    let (_holder, args) = in_directory(
        "shop",
        "services:\n  web:\n    image: nginx\n    env_file: a.env\n    volumes: [./a.env:/a:ro]\n",
    );
    let (odd, usual) = (&args.source.files[0], args.source.files[0].with_file_name("compose.yaml"));
    std::fs::copy(odd, &usual).unwrap();
    std::fs::write(odd.with_file_name("a.env"), "A_PASSWORD=hunter2").unwrap();
    for args in [&args, &of(&usual)] {
        let deployment = args.read_offline(&[], false).unwrap();
        let DeployRequest { source, secrets, files, .. } = &deployment.request;
        assert!(!source.contains("hunter2") && secrets.len() == 2 && files.is_empty(), "{source}");
        let source = mill_config::Source { file: "", text: "\n\n\nwrong", default_project: Some("shop") };
        let mut found = mill_config::parse(&source).unwrap_err().list.into_iter();
        let mut warnings = vec![Warning::from(found.find(|it| it.place.line == 4).unwrap())];
        deployment.locate_warnings(&mut warnings);
        assert_eq!(warnings[0].diagnostic.as_ref().unwrap().place.line, 3);
    }
    let over = usual.with_file_name("over.yml");
    std::fs::write(&over, "services:\n  web: {uts: host}").unwrap();
    let both = FileArgs {
        source: SourceArgs { files: vec![usual, over], ..SourceArgs::default() },
        ..FileArgs::default()
    };
    let drawn = both.read_offline(&[], false).unwrap_err().render(&fixtures::terminal());
    assert!(drawn.contains("over.yml:2:9") && drawn.contains("2 |   web: {uts: host}"), "{drawn}");
    let (_holder, config) = in_directory("shop", GOOD);
    assert_eq!(config.read_offline(&["web".to_owned()], true).unwrap_err().exit, Exit::Usage);
}
