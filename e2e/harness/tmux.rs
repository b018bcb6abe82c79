//! Runs a command in tmux, which shows what a person would see on the screen.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::tool::Tool;
use super::world::SETTLES_WITHIN;
use super::{Context as _, Failed, PollResult, until};

/// A tmux server of its own with one window of 80 by 24 cells.
pub struct Tmux {
    socket: PathBuf,
}

impl Tmux {
    /// The window stays when the command has ended, and shows its exit code.
    pub fn start(folder: &Path, command: &Command) -> Result<Self, Failed> {
        let tmux = Self { socket: folder.join("tmux.sock") };
        let mut start = Command::new("tmux");
        start.args(["-u", "-f", "/dev/null", "-S"]).arg(&tmux.socket).args([
            "new-session",
            "-d",
            "-x",
            "80",
            "-y",
            "24",
        ]);
        start
            .args(["sh", "-c", r#""$@"; echo "ended with $?"; exec cat"#, "sh"])
            .arg(command.get_program())
            .args(command.get_args());
        start.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let status = start.status().or_fail("can't run tmux (`cargo xtask install`)")?;
        status.success().then_some(tmux).or_fail("tmux didn't start")
    }

    /// Each word is the name of a key, or else a text.
    pub fn press(&self, keys: &str) -> Result<(), Failed> {
        self.run(&format!("send-keys {keys}")).map(drop)
    }

    /// Waits until the screen has all these texts, and returns it.
    pub fn shows(&self, texts: &[&str]) -> Result<String, Failed> {
        until(&format!("the terminal shows {texts:?}"), SETTLES_WITHIN, || {
            let screen = self.run("capture-pane -p")?;
            Ok(match texts.iter().all(|text| screen.contains(text)) {
                true => PollResult::Yes(screen),
                false => PollResult::No(screen),
            })
        })
    }

    pub fn run(&self, command: &str) -> Result<String, Failed> {
        Tool::new("tmux").args(["-u", "-S"]).args([&self.socket]).args(command.split(' ')).run()
    }
}

impl Drop for Tmux {
    fn drop(&mut self) {
        drop(self.run("kill-server"));
    }
}
