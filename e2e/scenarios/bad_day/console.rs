//! The bad day in a terminal of 80 by 24 cells.

use std::fs;
use std::path::Path;

use super::{MARKUP, SENTENCES, picture_file};
use crate::harness::cli::Mill;
use crate::harness::failed::expect;
use crate::harness::tmux::Tmux;
use crate::harness::{Context as _, Failed};

pub(super) fn finds_and_acts(folder: &Path, mill: &Mill) -> Result<(), Failed> {
    let screen = Tmux::start(folder, &mill.command(&["console"]))?;
    picture("problems", &screen.shows(&[&SENTENCES[..], &["4 urgent"]].concat())?)?;
    for (keys, texts) in [
        ("3", ["blog", "failed"]),
        ("4", ["node-3", "down"]),
        ("5", ["shop/data", "100%"]),
        ("6", ["shop.example.com/", "has ended"]),
        ("7 / registered Enter", ["node_registered", "node-3"]),
        ("2 / worker Enter", ["shop/worker", "s scale"]),
        ("Enter", ["> shop/worker", "hint:"]),
        ("l", ["output of", MARKUP]),
        ("?", ["> keys", "end the console"]),
        ("4", ["node-2", "a actors"]),
        ("j Enter", ["> node-2", "shop/db"]),
    ] {
        screen.press(keys)?;
        screen.shows(&texts)?;
    }

    screen.press("2 / shop/web Enter")?;
    screen.shows(&["shop/web", "s scale"])?;
    screen.press("s 3 Enter")?;
    screen.shows(&["3 of 3"])?;
    screen.press("b y")?;
    screen.shows(&["2 of 2"])?;

    screen.press("4")?;
    screen.shows(&["a actors"])?;
    screen.press("j a")?;
    picture("actors", &screen.shows(&["actors of node-2", "r restart"])?)?;
    screen.press("/ runtime-probe Enter r y")?;
    screen.shows(&["restarted daemon/runtime-probe"])?;

    screen.press("q")?;
    let after = screen.shows(&["ended with 0"])?;
    expect(!after.contains("Problems"), "the terminal is as before", after)
}

/// Replaces the block of text that follows the picture's mark in the docs.
fn picture(name: &str, screen: &str) -> Result<(), Failed> {
    let Some(path) = picture_file("monitoring.md") else { return Ok(()) };
    let (page, mark) =
        (fs::read_to_string(&path).or_fail("the docs")?, format!("<!-- picture: {name} -->\n```text\n"));
    let (before, rest) = page.split_once(&mark).or_fail(&mark)?;
    let (_, after) = rest.split_once("```\n").or_fail("the end of a picture")?;
    fs::write(&path, format!("{before}{mark}{}\n```\n{after}", screen.trim_end())).or_fail("the docs")
}
